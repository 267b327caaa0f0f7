package health

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/connlimit"
)

// memoryListener accepts in-memory connections, so that tests can use a fake clock.
type memoryListener struct {
	net.Listener

	waiting chan net.Conn
	close   sync.Once
}

func (m *memoryListener) Accept() (net.Conn, error) {
	if conn, open := <-m.waiting; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (m *memoryListener) Close() error {
	m.close.Do(func() { close(m.waiting) })
	return nil
}

func (m *memoryListener) Addr() net.Addr { return &net.TCPAddr{} }

// serverConn is the server's end of a connection. It signals its end.
type serverConn struct {
	net.Conn

	close  sync.Once
	closed chan struct{}
}

func (s *serverConn) Close() error {
	s.close.Do(func() { close(s.closed) })
	return s.Conn.Close()
}

// The server closes the connections of slow and silent clients.
func TestServer_ClosesSlowConnections(t *testing.T) {
	t.Parallel()
	const get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
	for name, test := range map[string]struct {
		send  string
		reads bool
		drips bool // sends another byte each second
		limit time.Duration
	}{
		"silent":        {limit: headerTimeout},
		"a slow header": {send: "GET / HTTP/1.1\r\nHost: ", drips: true, limit: headerTimeout},
		"an endless header": {
			send: "GET / HTTP/1.1\r\nX: " + strings.Repeat("x", maxHeaderBytes+8<<10), reads: true, limit: time.Second,
		},
		"a slow body": {
			send: "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n\r\n", drips: true, reads: true,
			limit: requestTimeout,
		},
		"does not read the response": {send: get, limit: requestTimeout},
		"idle after a request":       {send: get, reads: true, limit: idleTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				listener := &memoryListener{waiting: make(chan net.Conn)}
				server := serve(listener, &ServerOptions{})
				defer server.Close()
				ours, theirs := net.Pipe()
				var sending sync.WaitGroup
				defer sending.Wait()
				defer ours.Close() //nolint:errcheck // The server has closed it.
				end := &serverConn{Conn: theirs, closed: make(chan struct{})}
				listener.waiting <- end
				began := time.Now()
				if test.reads {
					sending.Go(func() { _, _ = io.Copy(io.Discard, ours) })
				}
				sending.Go(func() {
					_, err := io.WriteString(ours, test.send)
					for err == nil && test.drips {
						<-time.After(time.Second)
						_, err = ours.Write([]byte("x"))
					}
				})
				<-end.closed
				require.LessOrEqual(t, time.Since(began), test.limit+time.Second)
				require.GreaterOrEqual(t, time.Since(began), test.limit-time.Second)
			})
		})
	}
}

// Probes get a response while other clients hold many connections open.
func TestServer_IdleClientsDoNotBlockProbes(t *testing.T) {
	t.Parallel()
	server, err := Listen("127.0.0.1:0", nil)
	require.NoError(t, err)
	defer server.Close()
	address := server.Addr().String()
	for range 2 * connlimit.ForProbes {
		silent, err := net.Dial("tcp", address)
		require.NoError(t, err)
		defer silent.Close() //nolint:errcheck // The server may have closed it.
	}
	began := time.Now()
	response, err := http.Get("http://" + address + "/healthz")
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)
	require.Less(t, time.Since(began), headerTimeout, "the probe must not wait for their timeouts")
}

// The server accepts only known host names, to prevent DNS rebinding.
func TestServer_AcceptsOnlyKnownHosts(t *testing.T) {
	t.Parallel()
	hostname, err := os.Hostname()
	require.NoError(t, err)
	for name, test := range map[string]struct {
		host string
		ok   bool
	}{
		"localhost":                   {"localhost:9090", true},
		"an address, as probes use":   {"10.0.0.1:9090", true},
		"an address of IPv6":          {"[::1]:9090", true},
		"the machine's own name":      {hostname + ":9090", true},
		"a service":                   {"monitor:9090", true},
		"a service in its namespace":  {"monitor.shop.svc:9090", true},
		"a service in its cluster":    {"monitor.shop.svc.cluster.local", true},
		"a fully qualified service":   {"monitor.shop.svc.cluster.local.:9090", true},
		"a top-level domain":          {"example.", false},
		"an ingress":                  {"Tenure.example", true},
		"an ingress for many names":   {"a.pages.example", true},
		"another site":                {"evil.example:9090", false},
		"a site like many names":      {"evilpages.example:9090", false},
		"another site without a port": {"Evil.Example.", false},
		"a site in a public domain that is also a namespace": {"monitor.shop:9090", false},
		"a site that begins like the allowed one":            {"tenure.example.evil.example", false},
		"a site that begins like an address":                 {"10.0.0.1.evil.example", false},
		"a site that ends like a service":                    {"evil-svc.cluster.local.example", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			handler := checkHost([]string{"tenure.example", "*.Pages.example"},
				http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/state", nil)
			request.Host = test.host
			response := httptest.NewRecorder()
			handler.ServeHTTP(response, request)
			require.Equal(t, test.ok, response.Code == http.StatusOK, response.Body)
		})
	}
}

func TestListen_ReportsAllInvalidArguments(t *testing.T) {
	t.Parallel()

	_, err := Listen("", &ServerOptions{AllowedHosts: []string{"*.example.com", "orders.example.com:9090"}})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "HOST:PORT")
	require.ErrorContains(t, err, "AllowedHosts[1]")
}
