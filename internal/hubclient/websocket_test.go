package hubclient

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
)

func TestWantsWebSockets(t *testing.T) {
	t.Parallel()
	for connectionString, want := range map[string]bool{
		connectionString: false,
		connectionString + ";TransportType=AmqpWebSockets":   true,
		connectionString + "; transporttype=amqpwebsockets ": true,
		connectionString + ";TransportType=Amqp":             false,
	} {
		require.Equal(t, want, wantsWebSockets(connectionString), connectionString)
	}
	client, err := NewClientFromConnectionString(connectionString+";TransportType=AmqpWebSockets", "", "billing", nil)
	require.NoError(t, err)
	require.Empty(t, client.Address())
}

// A WebSocket connects through a proxy, and transfers messages of any size.
func TestWebSocket_ConnectsThroughProxy(t *testing.T) {
	t.Parallel()
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		upgrader := websocket.Upgrader{Subprotocols: []string{"amqp"}}
		conn, err := upgrader.Upgrade(w, r, nil)
		if err != nil {
			t.Errorf("upgrade: %v", err)
			return
		}
		defer func() { _ = conn.Close() }()
		for {
			kind, message, err := conn.ReadMessage()
			if err != nil {
				return
			}
			for part := range bytes.SplitAfterSeq(message, []byte(",")) {
				if err := conn.WriteMessage(kind, part); err != nil {
					return
				}
			}
		}
	}))
	defer service.Close()
	asked := make(chan string, 1)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked <- r.Method + " " + r.Host
		to, err := (&net.Dialer{}).DialContext(r.Context(), "tcp", r.Host)
		if err != nil {
			t.Errorf("dial: %v", err)
			return
		}
		w.WriteHeader(http.StatusOK)
		from, received, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Errorf("take the connection over: %v", err)
			return
		}
		go func() {
			_, _ = io.Copy(to, received) // the server may already have read a part
			_ = to.Close()
		}()
		_, _ = io.Copy(from, to)
		_ = from.Close()
	}))
	defer proxy.Close()
	through, err := url.Parse(proxy.URL)
	require.NoError(t, err)

	address := strings.Replace(service.URL, "http", "ws", 1)
	conn, err := dialWebSocket(t.Context(), address, http.ProxyURL(through), nil)
	require.NoError(t, err)
	require.Equal(t, "CONNECT "+strings.TrimPrefix(service.URL, "http://"), <-asked)
	_, err = conn.Write([]byte("one,two,,three"))
	require.NoError(t, err)
	read := make([]byte, len("one,two,,three"))
	_, err = io.ReadFull(conn, read)
	require.NoError(t, err)
	require.Equal(t, "one,two,,three", string(read))
	require.NoError(t, conn.Close())
}
