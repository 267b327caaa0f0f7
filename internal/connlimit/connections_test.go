package connlimit

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// At the limit, the client with the most connections loses its oldest one.
func TestConnections_EvictsOldestOfLargestClient(t *testing.T) {
	t.Parallel()
	limit := newConnections(10)
	var closed []string
	add := func(name, address string) (remove func()) {
		from, err := net.ResolveTCPAddr("tcp", address)
		require.NoError(t, err)
		return limit.Add(NetworkOf(from), func() { closed = append(closed, name) })
	}
	add("probe", "10.0.0.1:1")
	remove := add("removed", "10.0.0.2:1")
	for range 8 {
		add("flood", "[2001:db8::1]:1")
	}
	require.Empty(t, closed)
	for range 1000 {
		add("flood", "[2001:db8::2]:1") // in the same /64
	}
	require.Len(t, closed, 1000)
	require.NotContains(t, closed, "probe")
	remove()
	add("new", "10.0.0.3:1")
	require.Len(t, closed, 1000)
	add("newer", "10.0.0.4:1")
	require.Len(t, closed, 1001)
	require.Equal(t, "flood", closed[1000])
	require.Len(t, limit.connections, 10)
}

// All loopback addresses count as one client.
func TestConnections_LoopbackIsOneClient(t *testing.T) {
	t.Parallel()
	limit := newConnections(2)
	var closed []string
	for _, address := range []string{"127.0.0.1:1", "[::1]:2", "127.0.0.9:3", "[::ffff:127.0.0.1]:4"} {
		from, err := net.ResolveTCPAddr("tcp", address)
		require.NoError(t, err)
		limit.Add(NetworkOf(from), func() { closed = append(closed, address) })
	}
	require.Equal(t, []string{"127.0.0.1:1", "[::1]:2"}, closed)
}

// A connection that holds a lot of server memory counts as several.
func TestConnections_WeightedByMemory(t *testing.T) {
	t.Parallel()
	limit := newConnections(10)
	var closed []string
	open := func(name string) context.Context {
		return context.WithValue(t.Context(), connectionKey{}, limit.add(NetworkOf(&net.TCPAddr{}), func() {
			closed = append(closed, name)
		}))
	}
	small, unread, another := open("small"), open("unread"), open("another")
	Charge(small, bytesPerConnection-1)
	Charge(unread, 4*bytesPerConnection)
	for range 3 { // responses that the client reads
		Charge(another, 3*bytesPerConnection)
		Charge(another, 0)
	}
	require.Empty(t, closed)
	Charge(another, 4*bytesPerConnection)
	require.Equal(t, []string{"unread"}, closed)
	Charge(another, 100*bytesPerConnection)
	require.Equal(t, []string{"unread", "another"}, closed)
	Charge(another, 0)
	Charge(small, 100*bytesPerConnection)
	require.Len(t, closed, 2, "nobody else needs the memory")
}

// An HTTP server's connections count until they are closed.
func TestAttach(t *testing.T) {
	t.Parallel()
	limit := newConnections(2)
	count := func() int {
		limit.mu.Lock()
		defer limit.mu.Unlock()
		return len(limit.connections)
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	limit.Attach(server.Config)
	server.Start()
	defer server.Close()

	// The third connection exceeds the limit.
	var conns []net.Conn
	for range 3 {
		conn, err := net.Dial("tcp", server.Listener.Addr().String())
		require.NoError(t, err)
		defer conn.Close() //nolint:errcheck // The server has closed one of them.
		conns = append(conns, conn)
	}
	_, err := conns[0].Read(make([]byte, 1))
	require.Error(t, err, "the server closes the oldest one")
	require.Equal(t, 2, count())

	// A connection that its client closes no longer counts.
	require.NoError(t, conns[1].Close())
	require.Eventually(t, func() bool { return count() == 1 }, time.Minute, time.Millisecond)
}
