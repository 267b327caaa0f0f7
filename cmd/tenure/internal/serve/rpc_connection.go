package serve

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/go-json-experiment/json/jsontext"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/limits"
	"github.com/tenure-go/tenure/internal/timelimit"
)

const (
	defaultSessionTimeout = 30 * time.Second
	minSessionTimeout     = time.Second
	maxSessionTimeout     = 10 * time.Minute

	// helloTimeout is how long a client may take to send its first line.
	helloTimeout = 10 * time.Second

	// reauthenticateInterval is the minimum interval between two checks of a client's token and certificate.
	reauthenticateInterval = time.Second
)

// Conn is a connection to a client.
type Conn interface {
	io.ReadWriteCloser
	SetReadDeadline(t time.Time) error
	SetWriteDeadline(t time.Time) error
}

// rpcConnection serves one session of the JSON-RPC protocol. One goroutine reads the lines and starts the calls, which
// write their own responses.
type rpcConnection struct {
	server      *Server
	conn        Conn
	network     netip.Prefix            // empty if the client is the parent process
	stopReading context.CancelCauseFunc // ends the session, with the reason

	// The handshake sets or replaces these, before any call starts.
	log     *zap.Logger
	client  *rpcClient
	timeout time.Duration // for the next line from the client, and for a write
	token   string

	// Only the reading goroutine uses these.
	lines           *bufio.Reader
	authenticatedAt time.Time // when the client's token and certificate were last checked
	calls           *pool
	held            []*update                   // checkpoints waiting to be batched with those already in the read buffer
	lastUpdates     map[partition]chan struct{} // closed once the partition's latest checkpoint is stored or rejected

	writing sync.Mutex // held during a write; acquired before mu
	broken  bool       // a write has failed; guarded by writing

	mu     sync.Mutex
	unsent []byte // buffered lines, sent by the call that added the first one; guarded by mu
}

// Serve serves a client until its connection closes or ctx is canceled. Set remote for a network connection: if it
// breaks without a goodbye, the client may still be running, so it keeps its partitions until the session times out.
func (s *Server) Serve(ctx context.Context, conn Conn, remote bool) {
	// The error is ignored because serve may already have closed the connection.
	defer func() { _ = conn.Close() }()

	ctx, stopReading := context.WithCancelCause(ctx)
	defer stopReading(nil)

	// A deadline in the past interrupts a blocked read. Unlike Close, it lets the pending responses through.
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()

	c := &rpcConnection{
		server:      s,
		conn:        conn,
		stopReading: stopReading,
		log:         s.log,
		timeout:     helloTimeout,
		lines:       bufio.NewReaderSize(conn, maxHello),
		calls:       newPool(maxCalls),
		lastUpdates: make(map[partition]chan struct{}),
	}
	defer c.calls.close()

	if from, ok := conn.(net.Conn); ok {
		c.network = limits.Network(from.RemoteAddr())
	}

	c.serve(ctx, remote)
}

func (c *rpcConnection) serve(ctx context.Context, remote bool) {
	if !c.handshake(ctx) {
		return
	}

	c.log.Info("client connected", zap.Duration("session_timeout", c.timeout))

	// Calls outlive ctx, so that checkpoints that the client has already sent are still stored. They do so only briefly,
	// because handleCalls may be blocked on one.
	callCtx, cancelCalls := timelimit.ForCleanup(ctx)
	err := background.Contain(c.log, func() error { return c.handleCalls(ctx, callCtx) })

	// If a proxy drops the connection, the client is still reading its partitions. Revoking the lease now would let other
	// clients claim them before it has reconnected and resumed.
	if errors.Is(err, io.EOF) && remote {
		c.log.Info("connection lost, the client keeps its partitions until the session times out")

		// This frees the descriptor while the session waits.
		_ = c.conn.Close()
		background.Pause(ctx, c.timeout)
	}

	c.close(ctx)
	cancelCalls()
	c.calls.wait()

	// Tell the client why the session ended, unless it has disconnected or said goodbye.
	if err != nil && !errors.Is(err, io.EOF) {
		c.write(response{Method: notifyEnded, Params: endedParams{Reason: reasonOf(err)}})
	}

	c.log.Info("session ended", zap.String("reason", reasonOf(err)))
}

// close closes the client's store. A closed store rejects calls, so close first waits for the checkpoints that the
// client has sent.
func (c *rpcConnection) close(ctx context.Context) {
	waiting, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()

	for _, done := range c.lastUpdates {
		select {
		case <-done:
		case <-waiting.Done():
		}
	}

	c.client.process.close(ctx, c.log)
}

// reasonOf describes why handleCalls returned err, for the log and the client.
func reasonOf(err error) string {
	switch {
	case errors.Is(err, io.EOF), err == nil:
		return "the client closed the connection"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "the client was silent for longer than the session timeout"
	case errors.Is(err, context.Canceled):
		return "the service is stopping"
	}

	return err.Error()
}

// handshake handles the first line, which authenticates the client, and opens its store. It reports whether the session
// may continue.
func (c *rpcConnection) handshake(ctx context.Context) bool {
	// Until it has authenticated, the connection may be evicted, so that strangers cannot use up all descriptors.
	stopCounting := c.server.unauthenticated.Add(c.network, func() {
		c.stopReading(errors.New("too many unauthenticated clients"))
	})
	defer stopCounting()

	line, err := c.readLine(ctx, maxHello)
	if errors.Is(err, limits.ErrLineTooLong) {
		c.respond(nil, nil, invalidRequest.failf("the first call: %v", err))
	}

	if err != nil {
		return false
	}

	var hello helloParams
	call, failed := parse(line)
	if failed == nil && call.Method != methodHello {
		failed = invalidRequest.failf("the first call must be %q, not %q", methodHello, call.Method)
	}

	if failed == nil {
		failed = c.server.checkHello(c.conn, call.Params, &hello)
	}

	fields := []zap.Field{
		zap.String("client", limits.Truncate(hello.Client.Language)),
		zap.String("host", limits.Truncate(hello.Client.Host)),
		zap.Int("process", hello.Client.ProcessID),
	}

	if failed == nil {
		stopCounting()

		// Only an authenticated client gets a large buffer. It wraps the small one, which may already hold the next line.
		c.lines = bufio.NewReaderSize(c.lines, 64<<10)

		opening, cancel := context.WithTimeout(ctx, hello.duration())
		defer cancel()

		c.log = c.log.With(fields...)
		if c.client, err = c.server.openRPCClient(opening, &hello); err != nil {
			failed = failureOf(err)
		}
	}

	if failed != nil {
		c.server.log.Warn("client rejected",
			append(fields, zap.String("reason", limits.Truncate(failed.Message)))...)
		c.respond(call.ID, nil, failed)
		return false
	}

	c.timeout = milliseconds(hello.SessionTimeoutMS, defaultSessionTimeout, minSessionTimeout, maxSessionTimeout)
	c.token = hello.Token
	c.authenticatedAt = time.Now()

	c.respond(call.ID, helloResult{
		Protocol:         Protocol,
		Version:          c.server.options.Version,
		SessionTimeoutMS: c.timeout.Milliseconds(),
		Session:          c.client.process.processorStore.SessionID(),
	}, nil)

	return true
}

// readLine returns the next line. It fails if the line does not arrive within the session timeout, or with
// [limits.ErrLineTooLong].
func (c *rpcConnection) readLine(ctx context.Context, limit int) ([]byte, error) {
	// The timeout starts when the session starts waiting for the client.
	if c.lines.Buffered() == 0 {
		// Regular files have no deadlines, and never block.
		_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	}

	// If ctx was canceled just before, we have replaced the deadline with which Serve interrupts reads, and the read would
	// block for a whole timeout. So check ctx after setting the deadline.
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	line, err := limits.ReadLine(c.lines, limit)
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	return line, err
}

// handleCalls reads and handles calls until ctx is canceled or the connection fails. It returns nil after a goodbye.
// The calls run with callCtx.
func (c *rpcConnection) handleCalls(ctx, callCtx context.Context) error {
	defer c.startHeld(callCtx)

	for {
		// Checkpoints are held back only while more lines are buffered. If we blocked in a read with some held, a client
		// that waits for their responses would never send another line.
		if !c.hasLine() {
			c.startHeld(callCtx)
		}

		line, err := c.readLine(ctx, maxLine)
		switch {
		case errors.Is(err, limits.ErrLineTooLong):
			c.respond(nil, nil, invalidRequest.failf("%v", err))
			continue
		case err != nil:
			return err
		}

		// A token may be revoked, or the CA replaced, while the session lasts.
		if now := time.Now(); now.Sub(c.authenticatedAt) > reauthenticateInterval {
			c.authenticatedAt = now
			if failed := c.server.authenticate(c.conn, c.token); failed != nil {
				return failed
			}
		}

		if id, p, isUpdate := scanUpdate(line); isUpdate {
			c.hold(id, p)
			continue
		}

		call, failed := parse(line)
		if failed != nil {
			c.respond(call.ID, nil, failed)
			continue
		}

		// Respond to a goodbye last. The client may exit as soon as it has the response, and by then its checkpoints should
		// be stored and its partitions released.
		if call.Method == methodGoodbye {
			c.startHeld(callCtx)
			c.close(ctx)
			c.respond(call.ID, empty{}, nil)
			return nil
		}

		c.dispatch(callCtx, call)
	}
}

// hasLine reports whether the next line can be read without waiting for the client.
func (c *rpcConnection) hasLine() bool {
	// Peeking at buffered bytes cannot fail.
	buffered, _ := c.lines.Peek(c.lines.Buffered())
	return bytes.IndexByte(buffered, '\n') >= 0
}

// parse decodes a request without its parameters.
func parse(line []byte) (request, *failure) {
	var call request
	if err := decodeStrictly(line, &call); err != nil {
		if !jsontext.Value(line).IsValid() {
			return request{}, parseError.failf("the line is not valid JSON: %v", err)
		}

		return request{}, invalidRequest.failf("the line is not a request: %v", err)
	}

	if kind := call.ID.Kind(); kind != jsontext.KindString && kind != jsontext.KindNumber {
		return request{}, invalidRequest.failf("the request has no valid id; it must be a number or a string")
	}

	if call.JSONRPC != jsonRPC {
		return call, invalidRequest.failf("jsonrpc is %q, want %q", call.JSONRPC, jsonRPC)
	}

	return call, nil
}

// bind decodes the parameters of a call, and returns the function that makes the call.
func bind[P interface{ duration() time.Duration }, R any](
	params jsontext.Value, method func(context.Context, P) (R, error),
) (call func(context.Context) (any, error), err error) {
	var p P
	err = decodeStrictly(params, &p)

	return func(ctx context.Context) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, p.duration())
		defer cancel()

		return method(ctx, p)
	}, err
}

// dispatch starts a call. Checkpoints of the same partition are written in order. All other calls run concurrently,
// except for methodResume.
func (c *rpcConnection) dispatch(ctx context.Context, call request) {
	var work func(context.Context) (any, error)
	var err error

	switch call.Method {
	case methodPing:
		c.respond(call.ID, empty{}, nil)
		return
	case methodResume:
		work, err = bind(call.Params, c.client.resume)
	case methodClaim:
		work, err = bind(call.Params, c.client.claim)
	case methodList:
		work, err = bind(call.Params, c.client.list)
	case methodCheckpoints:
		work, err = bind(call.Params, c.client.listCheckpoints)
	case methodUpdate:
		var p updateParams
		if err = decodeStrictly(call.Params, &p); err == nil {
			c.hold(call.ID, p)
			return
		}
	default:
		c.respond(call.ID, nil, unknownMethod.failf("unknown method %q", call.Method))
		return
	}

	if err != nil {
		c.respond(call.ID, nil, invalidParams.failf("the parameters of %s: %v", call.Method, err))
		return
	}

	c.startHeld(ctx)
	c.calls.start(func() { c.callAndRespond(call.ID, func() (any, error) { return work(ctx) }) })

	// A client may send a checkpoint right after a resume. If it overtook the resume, the store would not know that it
	// comes from a reader of the previous session.
	if call.Method == methodResume {
		c.calls.wait()
	}
}

// callAndRespond makes a call and sends its response.
func (c *rpcConnection) callAndRespond(id jsontext.Value, call func() (any, error)) {
	var result any
	err := background.Contain(c.log, func() (err error) {
		result, err = call()
		return err
	})

	c.respond(id, result, err)
}

// respond sends the response to a call. id is nil if the request's id could not be read.
func (c *rpcConnection) respond(id jsontext.Value, result any, err error) {
	if id == nil {
		id = jsontext.Value("null")
	}

	if err != nil {
		c.write(response{ID: id, Error: failureOf(err)})
	} else {
		c.write(response{ID: id, Result: result})
	}
}

// maxUnsent is how many bytes of responses may be buffered during a write. Beyond that, calls block.
const maxUnsent = 64 << 10

// write sends a line to the client. etcd confirms checkpoints in batches, so it coalesces the lines of calls that
// return together: the call that buffered the first line writes them all. No line is lost, because serve waits for all
// calls.
func (c *rpcConnection) write(r response) {
	line := r.line()

	c.mu.Lock()
	isFirst := len(c.unsent) == 0
	c.unsent = append(c.unsent, line...)
	hasRoom := len(c.unsent) < maxUnsent
	c.mu.Unlock()

	switch {
	case isFirst:
		// Let other calls add their lines.
		runtime.Gosched()
	case hasRoom:
		// The first call writes our line too.
		return
	default:
		// If the client reads slowly and calls kept returning, the buffer would grow without limit. So wait for the writer.
	}

	c.writing.Lock()
	defer c.writing.Unlock()

	c.mu.Lock()
	lines := c.unsent
	c.unsent = nil
	c.mu.Unlock()

	// Another call has written them.
	if len(lines) == 0 {
		return
	}

	// If the client hangs with many calls in progress, each response would block for a whole timeout. And if it woke up,
	// a response could follow a partial line.
	if c.broken {
		return
	}

	// This fails only for regular files, which never block, and for a closed connection, on which Write fails too.
	_ = c.conn.SetWriteDeadline(time.Now().Add(c.timeout))
	if _, err := c.conn.Write(lines); err != nil {
		c.broken = true
		c.stopReading(fmt.Errorf("the client is not reading its responses: %w", err))
	}
}
