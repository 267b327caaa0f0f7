package consume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/balancertest"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/testkit"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

// stdout fails when err is set.
type stdout struct {
	bytes.Buffer

	err error
}

func (s *stdout) Write(lines []byte) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	return s.Buffer.Write(lines)
}

// printTest is a partition of a file that is being printed, in a synctest bubble.
type printTest struct {
	*balancertest.Partition

	t      *testing.T
	path   string
	stdout *stdout
	out    *output
	begun  time.Time
	reject func() error // returns the error for a checkpoint
	saved  []string     // the checkpoints, as "SEQUENCE at TIME" with the time since the start
	ended  chan error
}

func startPrinting(t *testing.T) *printTest {
	t.Helper()
	to := &stdout{}
	p := startPrintingTo(t, to)
	p.stdout = to
	return p
}

func startPrintingTo(t *testing.T, to io.Writer) *printTest {
	t.Helper()
	return startPrintingWith(t, to, 1000)
}

func startPrintingWith(t *testing.T, to io.Writer, checkpointCount int) *printTest {
	t.Helper()
	p := &printTest{
		t: t, path: filepath.Join(t.TempDir(), "a"), begun: time.Now(),
		reject: func() error { return nil }, ended: make(chan error, 1),
	}
	p.write(0)
	p.Partition = balancertest.NewPartition("a", &balancertest.Options{
		OnCheckpoint: func(_ context.Context, c balancertest.Checkpoint) error {
			if err := p.reject(); err != nil {
				return err
			}
			p.saved = append(p.saved, fmt.Sprintf("%d at %v", c.Position.SequenceNumber(),
				time.Since(p.begun).Round(time.Second)))
			return nil
		},
	})
	p.out = newOutput(to, zap.NewNop(), p.Drain)
	files, err := OpenFiles(filepath.Dir(p.path), Request{Log: zap.NewNop()})
	require.NoError(t, err)
	c := &filesConsumer{files: files, out: p.out, config: Config{
		Log: zap.NewNop(), Options: consumer.Options{CheckpointCount: checkpointCount},
	}}
	c.config.CheckpointInterval = 5 * time.Second
	go func() { p.ended <- p.Run(c.handle) }()
	return p
}

// write appends lines to the file. The printer sees all of them or none.
func (p *printTest) write(lines int) {
	p.t.Helper()

	// A write of several pages is not atomic. If the printer read the first page by itself, it would print other chunks,
	// and checkpoint other lines. Once it sleeps, virtual time cannot wake it until this function has returned.
	synctest.Wait()

	file, err := os.OpenFile(p.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(p.t, err)
	_, err = file.WriteString(strings.Repeat("line\n", lines))
	require.NoError(p.t, errors.Join(err, file.Close()))
}

// pass advances synctest's clock, and waits until all goroutines are idle.
func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // The clock is synctest's, so this takes no time.
	synctest.Wait()
}

func (p *printTest) requirePrinted(want int) {
	p.t.Helper()
	require.Equal(p.t, want, strings.Count(p.stdout.String(), "\n"))
	require.EqualValues(p.t, want, p.out.events.Load())
}

func TestPrinter_CheckpointsByCountAndTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		p.write(1500)
		pass(62 * time.Second)
		p.requirePrinted(1500)
		p.write(1)
		pass(time.Second)
		p.write(1)
		pass(time.Minute)
		p.write(1)
		pass(time.Second)
		p.Drain()
		require.NoError(t, <-p.ended)
		p.requirePrinted(1503)
		require.Equal(t, []string{"1499 at 0s", "1501 at 1m5s", "1502 at 2m4s"}, p.saved)
	})
}

// To checkpoint by time only, a user sets the largest count.
func TestPrinter_MaxCountCheckpointsByTimeOnly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		to := &stdout{}
		p := startPrintingWith(t, to, math.MaxInt)
		p.stdout = to
		p.write(1500)
		pass(time.Minute)
		p.requirePrinted(1500)
		p.Drain()
		require.NoError(t, <-p.ended)
		require.Equal(t, []string{"1499 at 5s"}, p.saved)
	})
}

// Printing continues while a checkpoint is in flight, up to a limit.
func TestPrinter_ContinuesDuringCheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		written := make(chan struct{})
		p.reject = func() error {
			<-written
			return nil
		}
		p.write(50_000)
		pass(time.Second)
		p.requirePrinted(32_000)
		close(written)
		pass(5 * time.Second)
		p.requirePrinted(50_000)
		p.Drain()
		require.NoError(t, <-p.ended)
		require.EqualValues(t, 49_999, p.Last().SequenceNumber())
	})
}

// If etcd is unreachable, printing stops within CheckpointInterval.
func TestPrinter_PausesWhileCheckpointIsBlocked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		written := make(chan struct{})
		p.reject = func() error {
			<-written
			return nil
		}
		for range 20 {
			p.write(1)
			pass(time.Second)
		}
		p.requirePrinted(5)
		close(written)
		pass(time.Second)
		p.requirePrinted(20)
		p.Drain()
		require.NoError(t, <-p.ended)
	})
}

func TestPrinter_NoCheckpointWithoutLines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		pass(time.Hour)
		p.Drain()
		require.NoError(t, <-p.ended)
		require.Empty(t, p.saved)
	})
}

// The pipe's reader may not have handled the lines that were printed before.
func TestPrinter_FailedOutputStopsCheckpoints(t *testing.T) {
	t.Parallel()
	for _, ofAnotherPartition := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := startPrinting(t)
			p.write(10)
			pass(time.Second)
			p.stdout.err = syscall.EPIPE
			if ofAnotherPartition {
				require.ErrorIs(t, p.out.printEvents(t.Context(), 1, func(int) *event { return &event{} }), errOutput)
			} else {
				p.write(10)
			}
			require.NoError(t, <-p.ended)
			require.ErrorIs(t, p.out.failure(), syscall.EPIPE)
			p.requirePrinted(10)
			require.Empty(t, p.saved)
		})
	}
}

func TestPrinter_StopsOnRejectedCheckpoint(t *testing.T) {
	t.Parallel()
	for _, rejection := range []error{tenure.ErrCheckpointConflict, tenure.ErrPermissionDenied} {
		synctest.Test(t, func(t *testing.T) {
			p := startPrinting(t)
			p.reject = func() error { return fmt.Errorf("rejected: %w", rejection) }
			p.write(10)
			require.ErrorIs(t, <-p.ended, rejection)
			require.Equal(t, 5*time.Second, time.Since(p.begun).Truncate(time.Second))
		})
	}
}

func TestPrinter_ReportsFailedFinalCheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		p.reject = func() error { return tenure.ErrNoSpace }
		p.write(1)
		pass(time.Second)
		p.Drain()
		require.ErrorIs(t, <-p.ended, tenure.ErrNoSpace)
	})
}

// A line is too long. The ones before it are checkpointed.
func TestPrinter_CheckpointsBeforeOversizeLine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPrinting(t)
		p.write(10)
		pass(time.Second)
		require.NoError(t, os.WriteFile(p.path, []byte(strings.Repeat("line\n", 10)+strings.Repeat("x", 2<<20)), 0o600))
		require.ErrorContains(t, <-p.ended, "longer than the maximum")
		p.requirePrinted(10)
		require.Equal(t, []string{"9 at 1s"}, p.saved)
		require.EqualValues(t, 9, p.Last().SequenceNumber())
	})
}

//nolint:paralleltest // It measures the heap of the process.
func TestPrinter_IdlePartitionKeepsNoBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startPrintingTo(t, io.Discard)
		p.write(1)
		pass(time.Minute)
		before := testkit.RetainedHeap()

		p.write(15_000)
		pass(time.Minute)
		after := testkit.RetainedHeap()

		p.Drain()
		require.NoError(t, <-p.ended)
		require.EqualValues(t, 15_001, p.out.events.Load())
		require.Less(t, after-before, int64(100<<10))
	})
}
