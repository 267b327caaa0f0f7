package limits

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

const (
	validRequest      = "GET /key HTTP/1.1\r\nHost: h\r\n\r\n"
	refusedRequest    = "GET /other HTTP/1.1\r\nHost: h\r\n\r\n"
	unfinishedRequest = "GET /other HTTP/1.1\r\n"
)

func listen(t *testing.T) *net.TCPListener {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	require.NoError(t, BoundQueue(listener))

	return listener
}

// serveBehindGate serves the clients that ask for /key. Only one connection may wait.
func serveBehindGate(t *testing.T, listener net.Listener) {
	t.Helper()
	refuse := func(r *http.Request) *http.Response {
		if r.URL.Path == "/key" {
			return nil
		}
		return &http.Response{StatusCode: http.StatusForbidden}
	}
	gate := NewGate(t.Context(), listener,
		GateConfig{Reject: refuse, MaxWaiting: 1, MaxHeaderBytes: 1 << 10, Timeout: time.Minute})

	server := &http.Server{
		Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), ReadHeaderTimeout: time.Minute,
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(gate)
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-served
	})
}

func connect(t *testing.T, listener net.Listener, text string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))

	_, err = io.WriteString(conn, text)
	require.NoError(t, err)

	return conn
}

func requireStatus(t *testing.T, conn net.Conn, want int) {
	t.Helper()
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, want, response.StatusCode)
}

// A program opens many connections while the server is starting, and a stranger connects in between.
func TestGate_NeverEvictsCompleteRequest(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	var program []net.Conn
	for range 100 {
		program = append(program, connect(t, listener, validRequest))
		connect(t, listener, unfinishedRequest)
	}

	serveBehindGate(t, listener)
	for _, conn := range program {
		requireStatus(t, conn, http.StatusOK)
	}
}

// A program opens many connections, and a stranger keeps connecting before the program has sent anything.
func TestGate_NeverEvictsSlowClient(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	serveBehindGate(t, listener)
	var program []net.Conn
	for range 100 {
		program = append(program, connect(t, listener, ""))
	}

	// Connections are accepted in order, so the refusal shows that the gate has seen the earlier ones.
	for range 3 {
		connect(t, listener, unfinishedRequest)
	}
	requireStatus(t, connect(t, listener, refusedRequest), http.StatusForbidden)

	for _, conn := range program {
		_, err := io.WriteString(conn, validRequest)
		require.NoError(t, err)
	}
	for _, conn := range program {
		requireStatus(t, conn, http.StatusOK)
	}
}

func TestGate_AdmitsFragmentedHeader(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	serveBehindGate(t, listener)

	for split := 1; split < len(validRequest); split++ {
		conn := connect(t, listener, validRequest[:split])
		requireStatus(t, connect(t, listener, refusedRequest), http.StatusForbidden)

		_, err := io.WriteString(conn, validRequest[split:])
		require.NoError(t, err)
		requireStatus(t, conn, http.StatusOK)
	}
}

func TestBoundQueue_BoundsKernelMemory(t *testing.T) {
	t.Parallel()
	listener := listen(t)
	connect(t, listener, unfinishedRequest)
	conn, err := listener.AcceptTCP()
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // Nothing was written.

	var info *unix.TCPInfo
	var buffer int
	var infoErr, bufferErr error
	pipes.Control(listener, func(fd int) { info, infoErr = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO) })
	pipes.Control(conn, func(fd int) { buffer, bufferErr = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF) })
	require.NoError(t, errors.Join(infoErr, bufferErr))

	queued := int(info.Sacked) // For a listener, Linux reports the capacity of its queue in this field.
	require.Positive(t, queued)
	require.LessOrEqual(t, queued*buffer, 2<<20)
}
