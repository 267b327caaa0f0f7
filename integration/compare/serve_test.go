package compare_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit"
)

// session is a client of "tenure serve". It is written to use little CPU, so that it does not starve the server.
type session struct {
	conn io.ReadWriteCloser

	mu      sync.Mutex
	id      int64
	waiting map[int64]chan error
	lines   []byte // to write
}

// serve starts "tenure serve" and returns its clients. A single client uses pipes, like the Python and JavaScript
// packages. Multiple clients use a socket.
func (w *environment) serve(t *testing.T, sessions int) []*session {
	t.Helper()
	command := testkit.Command(buildTenure(t), "serve", "--endpoints", strings.Join(w.endpoints, ","),
		"--log-level", "error")
	if sessions == 1 {
		in, err := command.StdinPipe()
		require.NoError(t, err)
		out, err := command.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, command.Start())
		t.Cleanup(func() { require.NoError(t, command.Wait()) })
		return []*session{open(t, struct {
			io.Reader
			io.WriteCloser
		}{out, in})}
	}
	socket := filepath.Join(t.TempDir(), "socket")
	command.Args = append(command.Args, "--listen", "unix:"+socket)
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Signal(syscall.SIGTERM) // The service is still running.
		require.NoError(t, command.Wait())
	})
	all := make([]*session, sessions)
	for i := range all {
		var conn net.Conn
		require.Eventually(t, func() (connected bool) {
			var err error
			conn, err = net.Dial("unix", socket)
			return err == nil
		}, time.Minute, 10*time.Millisecond)
		all[i] = open(t, conn)
	}
	return all
}

// open starts a session that is closed when the test ends.
func open(t *testing.T, conn io.ReadWriteCloser) *session {
	t.Helper()
	s := &session{conn: conn, waiting: make(map[int64]chan error)}
	go s.read()
	t.Cleanup(func() { _ = s.conn.Close() })
	require.NoError(t, s.call(t.Context(), "hello", `{"protocol":1}`))
	return s
}

// read passes responses to the callers until the connection is closed.
func (s *session) read() {
	lines := bufio.NewScanner(s.conn)
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		id, err := readResponse(lines.Bytes())
		s.mu.Lock()
		response, found := s.waiting[id]
		delete(s.waiting, id)
		s.mu.Unlock()
		if found {
			response <- err
		}
	}
}

func readResponse(line []byte) (id int64, err error) {
	// Parse the response to a checkpoint without a JSON decoder.
	if rest, found := bytes.CutPrefix(line, []byte(`{"jsonrpc":"2.0","id":`)); found {
		if digits, found := bytes.CutSuffix(rest, []byte(`,"result":{}}`)); found {
			return strconv.ParseInt(string(digits), 10, 64)
		}
	}
	var response struct {
		ID    int64                     `json:"id"`
		Error *struct{ Message string } `json:"error"`
	}
	err = json.Unmarshal(line, &response)
	if response.Error != nil {
		err = errors.New(response.Error.Message)
	}
	return response.ID, err
}

func (s *session) call(ctx context.Context, method string, params ...string) error {
	response := make(chan error, 1)
	s.mu.Lock()
	s.id++
	s.waiting[s.id] = response
	first := len(s.lines) == 0
	s.lines = strconv.AppendInt(append(s.lines, `{"jsonrpc":"2.0","id":`...), s.id, 10)
	s.lines = append(append(append(s.lines, `,"method":"`...), method...), `","params":`...)
	for _, part := range params {
		s.lines = append(s.lines, part...)
	}
	s.lines = append(s.lines, "}\n"...)
	s.mu.Unlock()
	if first {
		if err := s.flush(); err != nil {
			return err
		}
	}
	select {
	case err := <-response:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// flush writes the pending lines. It yields first so that other callers, whose responses arrived together, can add
// theirs.
func (s *session) flush() error {
	runtime.Gosched()
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.conn.Write(s.lines)
	s.lines = s.lines[:0]
	return err
}

func benchServe(t *testing.T, m mode) figures {
	w := newEnvironmentWithProcess(t)
	measure := func(callers, sessions int) figure {
		s := interleaveWarm(t, m.writeRounds(), w.served(t, callers, sessions, m.turn())...)
		return moreIsBetter(s[0][rate], s[1][rate])
	}
	return figures{"1 caller": measure(1, 1), "64 callers": measure(64, 1), "64 clients": measure(64, 64)}
}

// served returns two candidates that write checkpoints: through "tenure serve", and with the Go store that it uses.
func (w *environment) served(t *testing.T, callers, sessions int, turn time.Duration) []candidate {
	t.Helper()
	names := make([]string, callers)
	all := w.serve(t, sessions)
	for caller := range callers {
		names[caller] = fmt.Sprintf(`"fully_qualified_namespace":"bench.example","eventhub_name":"served-%d-%d",`+
			`"consumer_group":"bench","partition_id":"%d"`, callers, sessions, caller)
		require.NoError(t, all[caller%sessions].call(t.Context(), "claim_ownership",
			`{"ownerships":[{`, names[caller], `,"owner_id":"consumer"}]}`))
	}
	through := func(ctx context.Context, caller int, n int64) error {
		return all[caller%sessions].call(ctx, "update_checkpoint", `{"checkpoint":{`, names[caller], `,"sequence_number":`,
			strconv.FormatInt(n, 10), `,"offset":"123456789"}}`)
	}

	group := groupOf(fmt.Sprintf("beside-served-%d-%d", callers, sessions))
	claims := make([]tenure.Ownership, callers)
	for i := range claims {
		claims[i] = tenure.Ownership{Group: group, PartitionID: strconv.Itoa(i), OwnerID: "consumer-0"}
	}
	processor := etcdstore.NewProcessorStore(w.store.Owners(), nil)
	won, err := processor.ClaimOwnership(t.Context(), claims)
	require.NoError(t, err)
	direct := func(ctx context.Context, caller int, n int64) error {
		return processor.UpdateCheckpoint(ctx, tenure.Checkpoint{
			Group: group, PartitionID: won[caller].PartitionID, Position: tenure.At(n).WithOffset("123456789"),
		})
	}

	return []candidate{writing(callers, turn, through), writing(callers, turn, direct)}
}

// TestServe_ComparisonRuns checks that the comparison works.
func TestServe_ComparisonRuns(t *testing.T) {
	w := newEnvironmentWithProcess(t)
	t.Log(interleaveWarm(t, 1, w.served(t, 8, 2, 20*time.Millisecond)...))
}
