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

// session serves a connection.
type session struct {
	server *Server
	conn   Conn
	lines  *bufio.Reader
	log    *zap.Logger

	client          *rpcClient
	timeout         time.Duration // for the next line from the client
	token           string
	authenticatedAt time.Time               // when the client's token and certificate were last checked
	stopReading     context.CancelCauseFunc // ends the session, with the reason
	network         netip.Prefix            // empty if the client is the parent process

	writing sync.Mutex
	broken  bool // a write has failed; protected by writing

	mu     sync.Mutex
	unsent []byte // buffered lines, sent by the call that added the first one; protected by mu

	calls       *pool
	held        []*update                   // checkpoints waiting to be batched with those already in the read buffer
	lastUpdates map[partition]chan struct{} // closed once the partition's latest checkpoint is stored or rejected
}

// Serve serves a client until its connection closes or ctx is canceled. Set remote for a network connection: if it
// breaks without a goodbye, the client may still be running, so it keeps its partitions until the session times out.
func (s *Server) Serve(ctx context.Context, conn Conn, remote bool) {
	// It may already be closed.
	defer func() { _ = conn.Close() }()

	ctx, stopReading := context.WithCancelCause(ctx)
	defer stopReading(nil)
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()

	sess := &session{
		server: s, conn: conn, lines: bufio.NewReaderSize(conn, maxHello), log: s.log,
		timeout: helloTimeout, stopReading: stopReading,
		calls: newPool(maxCalls), lastUpdates: make(map[partition]chan struct{}),
	}
	defer sess.calls.close()

	if from, ok := conn.(net.Conn); ok {
		sess.network = limits.Network(from.RemoteAddr())
	}

	sess.serve(ctx, remote)
}

func (s *session) serve(ctx context.Context, remote bool) {
	if !s.handshake(ctx) {
		return
	}

	s.log.Info("client connected", zap.Duration("session_timeout", s.timeout))

	// Calls outlive ctx, so that checkpoints that the client has already sent are still stored. They do so only briefly,
	// because handleCalls may be blocked on one.
	callCtx, cancelCalls := timelimit.ForCleanup(ctx)
	err := background.Contain(s.log, func() error { return s.handleCalls(ctx, callCtx) })
	if errors.Is(err, io.EOF) && remote {
		s.log.Info("connection lost, the client keeps its partitions until the session times out")

		// This frees the descriptor while the session waits.
		_ = s.conn.Close()
		background.Pause(ctx, s.timeout)
	}

	s.close(ctx)
	cancelCalls()
	s.calls.wait()

	// Otherwise the client has disconnected or said goodbye.
	if err != nil && !errors.Is(err, io.EOF) {
		s.write(response{Method: notifyEnded, Params: endedParams{reasonOf(err)}})
	}

	s.log.Info("session ended", zap.String("reason", reasonOf(err)))
}

// close closes the client's store. A closed store rejects calls, so close first waits for the checkpoints that the
// client has sent.
func (s *session) close(ctx context.Context) {
	waiting, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()

	for _, done := range s.lastUpdates {
		select {
		case <-done:
		case <-waiting.Done():
		}
	}

	s.client.close(ctx, s.log)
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
func (s *session) handshake(ctx context.Context) bool {
	authenticated := s.server.unauthenticated.Add(s.network, func() {
		s.stopReading(errors.New("too many unauthenticated clients"))
	})
	defer authenticated()

	line, err := s.readLine(ctx, maxHello)
	if errors.Is(err, limits.ErrLineTooLong) {
		s.respond(nil, nil, invalidRequest.failf("the first call: %v", err))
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
		failed = s.server.checkHello(s.conn, call.Params, &hello)
	}

	fields := []zap.Field{
		zap.String("client", limits.Truncate(hello.Client.Language)),
		zap.String("host", limits.Truncate(hello.Client.Host)),
		zap.Int("process", hello.Client.ProcessID),
	}

	if failed == nil {
		authenticated()
		s.lines = bufio.NewReaderSize(s.lines, 64<<10)
		opening, cancel := context.WithTimeout(ctx, hello.duration())
		defer cancel()

		s.log = s.log.With(fields...)
		if s.client, err = s.server.openRPCClient(opening, &hello); err != nil {
			failed = failureOf(err)
		}
	}

	if failed != nil {
		s.server.log.Warn("client rejected",
			append(fields, zap.String("reason", limits.Truncate(failed.Message)))...)
		s.respond(call.ID, nil, failed)
		return false
	}

	s.timeout = milliseconds(hello.SessionTimeoutMS, defaultSessionTimeout, minSessionTimeout, maxSessionTimeout)
	s.token = hello.Token
	s.authenticatedAt = time.Now()
	s.respond(call.ID, helloResult{
		Protocol: Protocol, Version: s.server.options.Version, SessionTimeoutMS: s.timeout.Milliseconds(),
		Session: s.client.processorStore.SessionID(),
	}, nil)

	return true
}

// readLine returns the next line. It fails if the line does not arrive within the session timeout, or with
// [limits.ErrLineTooLong].
func (s *session) readLine(ctx context.Context, limit int) ([]byte, error) {
	// The timeout starts when the session starts waiting for the client.
	if s.lines.Buffered() == 0 {
		// Regular files have no deadlines, and never block.
		_ = s.conn.SetReadDeadline(time.Now().Add(s.timeout))
	}

	// This deadline may have replaced the one that Serve set when ctx was canceled.
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	line, err := limits.ReadLine(s.lines, limit)
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	return line, err
}

// handleCalls reads and handles calls until ctx is canceled or the connection fails. It returns nil after a goodbye.
// The calls run with callCtx.
func (s *session) handleCalls(ctx, callCtx context.Context) error {
	defer s.startHeld(callCtx)

	for {
		if !s.hasLine() {
			s.startHeld(callCtx)
		}

		line, err := s.readLine(ctx, maxLine)
		switch {
		case errors.Is(err, limits.ErrLineTooLong):
			s.respond(nil, nil, invalidRequest.failf("%v", err))
			continue
		case err != nil:
			return err
		}

		if now := time.Now(); now.Sub(s.authenticatedAt) > reauthenticateInterval {
			s.authenticatedAt = now
			if failed := s.server.authenticate(s.conn, s.token); failed != nil {
				return failed
			}
		}

		if id, p, isUpdate := scanUpdate(line); isUpdate {
			s.hold(id, p)
			continue
		}

		call, failed := parse(line)
		if failed != nil {
			s.respond(call.ID, nil, failed)
			continue
		}

		if call.Method == methodGoodbye {
			s.startHeld(callCtx)
			s.close(ctx)
			s.respond(call.ID, empty{}, nil)
			return nil
		}

		s.dispatch(callCtx, call)
	}
}

// hasLine reports whether the next line can be read without waiting for the client.
func (s *session) hasLine() bool {
	// Peeking at buffered bytes cannot fail.
	buffered, _ := s.lines.Peek(s.lines.Buffered())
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

	if id := call.ID; len(id) == 0 || id[0] != '"' && id[0] != '-' && (id[0] < '0' || id[0] > '9') {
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
func (s *session) dispatch(ctx context.Context, call request) {
	var work func(context.Context) (any, error)
	var err error
	switch call.Method {
	case methodPing:
		s.respond(call.ID, empty{}, nil)
		return
	case methodResume:
		work, err = bind(call.Params, s.client.resume)
	case methodClaim:
		work, err = bind(call.Params, s.client.claim)
	case methodList:
		work, err = bind(call.Params, s.client.list)
	case methodCheckpoints:
		work, err = bind(call.Params, s.client.listCheckpoints)
	case methodUpdate:
		var p updateParams
		if err = decodeStrictly(call.Params, &p); err == nil {
			s.hold(call.ID, p)
			return
		}
	default:
		s.respond(call.ID, nil, unknownMethod.failf("unknown method %q", call.Method))
		return
	}

	if err != nil {
		s.respond(call.ID, nil, invalidParams.failf("the parameters of %s: %v", call.Method, err))
		return
	}

	s.startHeld(ctx)
	s.calls.start(func() { s.answer(call.ID, func() (any, error) { return work(ctx) }) })
	if call.Method == methodResume {
		// Later calls depend on its outcome.
		s.calls.wait()
	}
}

// answer makes a call and sends its response.
func (s *session) answer(id jsontext.Value, call func() (any, error)) {
	var result any
	err := background.Contain(s.log, func() (err error) {
		result, err = call()
		return err
	})

	s.respond(id, result, err)
}

// respond sends the response to a call. id is nil if the request's id could not be read.
func (s *session) respond(id jsontext.Value, result any, err error) {
	if id == nil {
		id = jsontext.Value("null")
	}

	if err != nil {
		s.write(response{ID: id, Error: failureOf(err)})
	} else {
		s.write(response{ID: id, Result: result})
	}
}

// maxUnsent is how many bytes of responses may be buffered during a write. Beyond that, calls block.
const maxUnsent = 64 << 10

// write sends a line to the client. etcd confirms checkpoints in batches, so it coalesces the lines of calls that
// return together: the call that buffered the first line writes them all. No line is lost, because serve waits for all
// calls.
func (s *session) write(r response) {
	line := r.line()
	s.mu.Lock()
	first := len(s.unsent) == 0
	s.unsent = append(s.unsent, line...)
	mayWait := len(s.unsent) < maxUnsent
	s.mu.Unlock()
	if first {
		runtime.Gosched() // lets other calls add their lines
	} else if mayWait {
		return
	}

	s.writing.Lock()
	defer s.writing.Unlock()

	s.mu.Lock()
	lines := s.unsent
	s.unsent = nil
	s.mu.Unlock()

	// Another call has written them.
	if len(lines) == 0 {
		return
	}

	// Otherwise each response would block on a hung client, and could follow a partial line.
	if s.broken {
		return
	}

	// See readLine.
	_ = s.conn.SetWriteDeadline(time.Now().Add(s.timeout))
	if _, err := s.conn.Write(lines); err != nil {
		s.broken = true
		s.stopReading(fmt.Errorf("the client is not reading its responses: %w", err))
	}
}
