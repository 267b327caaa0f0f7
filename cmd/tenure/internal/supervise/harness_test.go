package supervise

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/integration/testkit"
)

// testTimeout is how long a test waits for events, even on a busy machine.
const testTimeout = 30 * time.Second

// TestMain also runs the guard's process, and a daemon that leaves its worker's process group.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "guard":
			os.Exit(guard.Main(os.Args[2:], os.Stderr))
		case "daemon":
			daemon()
		}
	}
	// The race detector makes each process sleep for a second at exit by default.
	if err := os.Setenv("GORACE", "atexit_sleep_ms=0"); err != nil {
		panic(err)
	}
	testkit.RaiseParallelism()
	goleak.VerifyTestMain(m)
}

// daemon leaves its process group, writes its process id and exits on SIGTERM.
func daemon() {
	if _, err := syscall.Setsid(); err != nil {
		panic(err)
	}
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	fmt.Println(os.Getpid())
	<-terminated
	os.Exit(0)
}

var errLost = errors.New("the partition was lost")

// fakePartition is a [Partition] without a store.
type fakePartition struct {
	id       string
	start    tenure.Position
	trust    time.Duration // what LeaseRemaining returns
	draining chan struct{}
	drain    func()
	lose     context.CancelCauseFunc // cancels the context of Handle; startHandle sets it

	// onCheckpoint is called before a checkpoint is stored. If it returns an error, so does Checkpoint.
	onCheckpoint func(p position) error

	mu       sync.Mutex
	written  []string        // by Checkpoint
	finished []string        // by Mark
	stored   tenure.Position // the last one of both
}

func newFakePartition(id string) *fakePartition {
	p := &fakePartition{id: id, trust: time.Hour, draining: make(chan struct{})}
	p.drain = sync.OnceFunc(func() { close(p.draining) })
	return p
}

func (p *fakePartition) ID() string                    { return p.id }
func (p *fakePartition) FencingToken() int64           { return 4711 }
func (p *fakePartition) Position() tenure.Position     { return p.start }
func (p *fakePartition) Draining() <-chan struct{}     { return p.draining }
func (p *fakePartition) LeaseRemaining() time.Duration { return p.trust }

func (p *fakePartition) Checkpoint(at tenure.Position) error {
	if p.onCheckpoint != nil {
		if err := p.onCheckpoint(position{at}); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.written, p.stored = append(p.written, position{at}.String()), at
	return nil
}

func (p *fakePartition) Mark(at tenure.Position) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.finished, p.stored = append(p.finished, position{at}.String()), at
	return nil
}

// checkpoints returns all checkpoints in order. One from Mark comes last.
func (p *fakePartition) checkpoints() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Concat(p.written, p.finished)
}

// transcript records the lines that workers print.
type transcript struct {
	mu      sync.Mutex
	changed chan struct{}
	text    bytes.Buffer
}

func newTranscript() *transcript { return &transcript{changed: make(chan struct{}, 1)} }

func (s *transcript) Write(lines []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, _ := s.text.Write(lines)
	select {
	case s.changed <- struct{}{}:
	default:
	}
	return n, nil
}

func (s *transcript) lines() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(strings.Lines(s.text.String()))
}

// await waits until a line was printed.
func (s *transcript) await(t *testing.T, line string) {
	t.Helper()
	deadline := time.After(testTimeout)
	for !slices.Contains(s.lines(), line+"\n") {
		select {
		case <-s.changed:
		case <-deadline:
			t.Fatalf("no line %q after %v in %q", line, testTimeout, s.lines())
		}
	}
}

// workerTest is a call of [Supervisor.Handle] on a partition.
type workerTest struct {
	*fakePartition

	t        *testing.T
	printed  *transcript
	returned chan struct{}
	err      error
}

func options(t *testing.T, output *Output, path string, args ...string) Options {
	t.Helper()
	return Options{
		Group: tenure.NewGroup("orders", "all of them"), OwnerID: "me",
		GuardPath: os.Args[0], GuardArgs: []string{"test", "guard"}, Path: path, Args: append([]string{path}, args...),
		Environment: os.Environ(), StopTimeout: time.Second, Finishes: true, Output: output,
		Log: zaptest.NewLogger(t, zaptest.WrapOptions(zap.AddCaller())),
	}
}

// interruptible is the option of a job whose workers get SIGTERM at a drain.
func interruptible(o *Options) { o.Interruptible = true }

// endless is the option of partitions that are not parts of a job.
func endless(o *Options) { o.Finishes = false }

// runScript starts a worker that runs a shell script.
func runScript(t *testing.T, p *fakePartition, text string, changes ...func(*Options)) *workerTest {
	t.Helper()
	return startHandle(t, p, func(output *Output) Options {
		o := options(t, output, "/bin/sh", "-c", text)
		for _, change := range changes {
			change(&o)
		}
		return o
	})
}

// startHandle starts a worker. It calls options with the output that the test reads.
func startHandle(t *testing.T, p *fakePartition, options func(*Output) Options) *workerTest {
	t.Helper()
	w := &workerTest{fakePartition: p, t: t, printed: newTranscript(), returned: make(chan struct{})}
	output := NewPrefixedOutput(w.printed, w.printed, []string{p.ID()}, false, func(err error) { panic(err) })
	ctx, lose := context.WithCancelCause(t.Context())
	p.lose = lose
	supervisor := New(options(output))
	go func() {
		defer close(w.returned)
		w.err = supervisor.Handle(ctx, p)
	}()
	t.Cleanup(func() {
		lose(errLost)
		<-w.returned
		supervisor.Close()
		output.Close()
	})
	return w
}

// awaitLine waits until the worker has printed a line.
func (w *workerTest) awaitLine(line string) {
	w.t.Helper()
	w.printed.await(w.t, w.ID()+" | "+line)
}

// result waits until Handle has returned, and returns its error.
func (w *workerTest) result() error {
	w.t.Helper()
	select {
	case <-w.returned:
	case <-time.After(testTimeout):
		w.t.Fatalf("the handler has not returned after %v", testTimeout)
	}
	return w.err
}
