package supervise

import (
	"context"
	"io"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// newSupervisor returns a supervisor whose workers run a program, and print nothing.
func newSupervisor(t *testing.T, change func(*Options), path string, args ...string) *Supervisor {
	t.Helper()
	output := NewRawOutput(io.Discard, io.Discard, func(err error) { panic(err) })
	t.Cleanup(output.Close)
	o := options(t, output, path, args...)
	change(&o)
	s := New(o)
	t.Cleanup(s.Close)
	return s
}

// Each worker makes room in the guard for the next one, whether it starts or not.
func TestHandle_MoreWorkersThanGuardQueue(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change  func(*Options)
		failure string
	}{
		"they start":             {change: func(*Options) {}},
		"the program is missing": {func(o *Options) { o.Path = "/no/such/program" }, "start /no/such/program"},
		"the guard is missing":   {func(o *Options) { o.GuardPath = "/no/such/guard" }, "start tenure-guard"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const workers = 3 * maxQueued
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			s, results := newSupervisor(t, c.change, "/bin/sh", "-c", ":"), make(chan error, workers)
			for i := range workers {
				go func() { results <- s.Handle(ctx, newFakePartition(strconv.Itoa(i))) }()
			}
			for range workers {
				if c.failure == "" {
					require.NoError(t, <-results)
				} else {
					require.ErrorContains(t, <-results, c.failure)
				}
			}
		})
	}
}

// A worker that waits for room in the guard does not delay a move, and its part does not count as finished.
func TestDrain_StopsQueuedWorker(t *testing.T) {
	t.Parallel()
	for _, finishes := range []bool{false, true} {
		s := newSupervisor(t, func(o *Options) { o.Finishes = finishes }, "/bin/sh", "-c", ":")
		for range maxQueued {
			s.queued <- struct{}{}
		}
		drained := newFakePartition("0")
		drained.drain()
		require.ErrorIs(t, s.Handle(t.Context(), drained), ErrStopped)

		ctx, lose := context.WithCancelCause(t.Context())
		lose(errLost)
		require.ErrorIs(t, s.Handle(ctx, newFakePartition("1")), errLost)
	}
}

// While the guard starts one worker, the new process has copies of the descriptors of all that are queued. If one of
// those is canceled just then, the copy must not be reported as its daemon.
//
// The test runs alone. Other tests start guards from this process, and each of those also has copies until its program
// is loaded.
func TestDrain_DuringStartsLogsNoWarning(t *testing.T) {
	core, warnings := observer.New(zap.WarnLevel)
	s := newSupervisor(t, func(o *Options) { o.Log = zap.New(core) }, "/bin/sh", "-c", ":")

	var handlers sync.WaitGroup

	for range 30 {
		// All partitions drain as soon as the first worker has finished.
		draining := make(chan struct{})
		drain := sync.OnceFunc(func() { close(draining) })

		for i := range maxQueued {
			p := newFakePartition(strconv.Itoa(i))
			p.draining = draining

			handlers.Go(func() {
				defer drain()

				if err := s.Handle(t.Context(), p); err != nil {
					assert.ErrorIs(t, err, ErrStopped)
				}
			})
		}

		// A handler whose worker has exited during the drain still waits for a late signal, so the rounds overlap.
		<-draining
	}

	handlers.Wait()
	require.Empty(t, warnings.All())
}
