package limits

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/connlimit"
)

var (
	errNothingArrived = errors.New("no more bytes have arrived yet")
	errHeaderTooLong  = errors.New("the request's header is too long")
)

// GateConfig configures [NewGate]. All fields are required.
type GateConfig struct {
	// Reject returns the response to a connection's first request, or nil to admit the connection. The request has no
	// body. Calls are not concurrent.
	Reject func(*http.Request) *http.Response

	// MaxWaiting is how many connections may wait for the rest of their first header. A further one evicts the oldest.
	MaxWaiting int

	// MaxHeaderBytes and Timeout limit the first header of a connection.
	MaxHeaderBytes int
	Timeout        time.Duration
}

// gate is a listener that keeps unauthenticated connections away from an HTTP server.
//
// The server cannot hold them cheaply: it parses a header as it arrives, and 16 KiB of short fields then take 400 KiB.
// It could afford only about ten, and a client that opens more than that concurrently would evict its own connections.
type gate struct {
	net.Listener

	config   GateConfig
	waiting  *connlimit.Connections
	parsing  sync.Mutex // held while a parsed header is in memory
	accepted chan accepted
	closed   chan struct{} // closed once the gate holds no connection
	stop     func()
}

// accepted is a result of Accept.
type accepted struct {
	conn net.Conn
	err  error
}

// NewGate returns a listener for an HTTP/1.1 server that accepts only the connections whose first request is
// authenticated. The others get at most one response, and are closed. The server must still check every request. Close
// closes listener too.
func NewGate(ctx context.Context, listener net.Listener, config GateConfig) net.Listener {
	g := &gate{
		Listener: listener,
		config:   config,
		waiting:  connlimit.New(config.MaxWaiting),
		accepted: make(chan accepted),
		closed:   make(chan struct{}),
	}

	g.stop = background.Start(ctx, g.run)

	return g
}

// Accept implements [net.Listener].
func (g *gate) Accept() (net.Conn, error) {
	select {
	case next := <-g.accepted:
		return next.conn, next.err
	case <-g.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (g *gate) Close() error {
	err := g.Listener.Close()
	g.stop()

	return err //nolint:wrapcheck // A net.Listener passes on the errors of the one that it wraps.
}

func (g *gate) run(ctx context.Context) {
	defer close(g.closed)

	// An evicted connection keeps its memory until its goroutine has run. If we accepted a flood faster than that, evicted
	// connections would pile up. So the goroutines are limited too.
	var waiters errgroup.Group
	waiters.SetLimit(g.config.MaxWaiting + 1)
	defer waiters.Wait() //nolint:errcheck // The waiters always return nil.

	for ctx.Err() == nil {
		conn, err := g.Listener.Accept()
		if err != nil {
			// The server decides whether to try again.
			g.deliver(ctx, accepted{err: err})
			continue
		}

		// This fails only if the connection is closed, and then the read fails too.
		_ = conn.SetDeadline(time.Now().Add(g.config.Timeout))

		// A connection whose header has already arrived does not wait. Otherwise the connections that are queued behind
		// it could evict it before its goroutine has run.
		header, err := g.readHeader(arrived{conn: conn}, nil)
		if !errors.Is(err, errNothingArrived) {
			g.finish(ctx, conn, header, g.admits(conn, header, err))
			continue
		}

		// The others wait for the rest of their headers, and may be evicted meanwhile.
		evict := func() { _ = conn.Close() }
		uncount := g.waiting.Add(connlimit.NetworkOf(conn.RemoteAddr()), evict)
		waiters.Go(func() error {
			defer context.AfterFunc(ctx, evict)()

			header, err := g.readHeader(conn, header)
			isAdmitted := g.admits(conn, header, err)

			// Passing the connection on waits for the server, and an admitted connection must not be evicted meanwhile.
			uncount()
			g.finish(ctx, conn, header, isAdmitted)

			return nil
		})
	}
}

// readHeader appends to data until it contains the empty line that ends a header. It may read more than that.
func (g *gate) readHeader(from io.Reader, data []byte) ([]byte, error) {
	const (
		usualHeader = 1 << 10
		endOfHeader = "\n\r\n"
	)

	for len(data) < g.config.MaxHeaderBytes {
		data = slices.Grow(data, min(usualHeader, g.config.MaxHeaderBytes-len(data)))
		n, err := from.Read(data[len(data):min(cap(data), g.config.MaxHeaderBytes)])
		if err != nil {
			return data, err //nolint:wrapcheck // The callers only classify the error, and never report it.
		}

		// The end of the header may be split between two reads.
		searchFrom := max(0, len(data)-len(endOfHeader))
		data = data[:len(data)+n]
		if bytes.Contains(data[searchFrom:], []byte(endOfHeader)) {
			return data, nil
		}
	}

	return nil, errHeaderTooLong
}

// admits reports whether the result of readHeader admits a connection. If not, it tells the client why.
func (g *gate) admits(conn net.Conn, header []byte, err error) bool {
	var rejection *http.Response
	switch {
	case err == nil:
		rejection = g.check(header) //nolint:bodyclose // rejection.Write closes the body.
	case errors.Is(err, errHeaderTooLong):
		rejection = &http.Response{StatusCode: http.StatusRequestHeaderFieldsTooLarge}
	default:
		return false
	}

	if rejection == nil {
		return true
	}

	rejection.ProtoMajor = 1
	rejection.ProtoMinor = 1
	rejection.Close = true

	// Writing to memory cannot fail.
	var response bytes.Buffer
	_ = rejection.Write(&response)

	// One short write fits into the socket's empty buffer, so a client that does not read cannot block the accept loop.
	// It fails only if the client is gone.
	_, _ = conn.Write(response.Bytes())

	return false
}

// check returns the rejection of a complete header, or nil.
func (g *gate) check(header []byte) *http.Response {
	g.parsing.Lock()
	defer g.parsing.Unlock()

	request, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(header)))
	if err != nil {
		return &http.Response{StatusCode: http.StatusBadRequest}
	}

	request.Body = http.NoBody

	return g.config.Reject(request)
}

// finish passes an admitted connection to the server, and closes any other.
func (g *gate) finish(ctx context.Context, conn net.Conn, header []byte, isAdmitted bool) {
	if !isAdmitted {
		_ = conn.Close()
		return
	}

	// This fails only if the connection is closed, and then the server's read fails too.
	_ = conn.SetDeadline(time.Time{})
	connlimit.SetBuffers(conn)
	g.deliver(ctx, accepted{conn: &admitted{Conn: conn, unread: header}})
}

func (g *gate) deliver(ctx context.Context, next accepted) {
	select {
	case g.accepted <- next:
	case <-ctx.Done():
		if next.conn != nil {
			_ = next.conn.Close()
		}
	}
}

// arrived reads from a connection without waiting. If it would have to wait, it returns errNothingArrived.
type arrived struct{ conn net.Conn }

func (a arrived) Read(p []byte) (n int, err error) {
	socket, ok := a.conn.(syscall.Conn)
	if !ok {
		return 0, errNothingArrived
	}

	// The connection's own Read reports errors and the end of the stream.
	pipes.Control(socket, func(fd int) { n, _ = syscall.Read(fd, p) })
	if n <= 0 {
		return 0, errNothingArrived
	}

	return n, nil
}

// admitted is a connection that repeats what the gate has read from it.
type admitted struct {
	net.Conn

	unread []byte
}

func (c *admitted) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p) //nolint:wrapcheck // net/http compares the error with io.EOF.
	}

	n := copy(p, c.unread)
	c.unread = c.unread[n:]

	return n, nil
}
