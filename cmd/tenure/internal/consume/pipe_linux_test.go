package consume

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/balancer/balancertest"
	"github.com/tenure-go/tenure/balancer/consumer"
)

// lineOf returns an event with this text.
func lineOf(text string) func(int) *event {
	return func(int) *event { return &event{Body: &text} }
}

func TestOutput_WaitsForPipeReader(t *testing.T) {
	t.Parallel()
	from, to, err := os.Pipe()
	require.NoError(t, err)
	defer from.Close() //nolint:errcheck // Closed below unless the test fails.
	defer to.Close()   //nolint:errcheck // Likewise.
	failed := make(chan struct{})
	out := newOutput(to, zap.NewNop(), func() { close(failed) })
	printed := make(chan error, 1)
	begin := func() {
		go func() {
			printed <- out.printEvents(t.Context(), 1, lineOf("one"))
		}()
	}
	begin()
	size := len(lineOf("one")(0).line())
	_, err = io.ReadFull(from, make([]byte, size-1))
	require.NoError(t, err)
	select {
	case err := <-printed:
		require.Fail(t, "one byte is unread", "%v", err)
	default:
	}
	_, err = io.ReadFull(from, make([]byte, 1))
	require.NoError(t, err)
	require.NoError(t, <-printed)

	// The reader closes the pipe with unread events in it. They must not be checkpointed, though writing them succeeded.
	begin()
	_, err = io.ReadFull(from, make([]byte, 1))
	require.NoError(t, err)
	require.NoError(t, from.Close())
	require.ErrorIs(t, <-printed, syscall.EPIPE)
	<-failed
	require.ErrorIs(t, out.printEvents(t.Context(), 1, lineOf("two")), errOutput)
}

// The next owner prints the events that a slow reader has not read when the partition is lost.
func TestOutput_StopsWhenPartitionIsLost(t *testing.T) {
	t.Parallel()
	from, to, err := os.Pipe()
	require.NoError(t, err)
	defer from.Close() //nolint:errcheck // The test reads it to its end.
	core, logged := observer.New(zap.WarnLevel)
	out := newOutput(to, zap.New(core), func() {})
	owned, lose := context.WithCancel(t.Context())
	printed := make(chan error, 1)
	go func() { printed <- out.printEvents(owned, 1000, lineOf("an event")) }()
	_, err = io.ReadFull(from, make([]byte, 1))
	require.NoError(t, err)
	lose()
	require.ErrorIs(t, <-printed, context.Canceled)
	require.Zero(t, out.events.Load())
	require.Equal(t, 1, logged.FilterMessageSnippet("events will be printed again").Len())
	require.NoError(t, to.Close())
	rest, err := io.ReadAll(from)
	require.NoError(t, err)
	require.Equal(t, 1, bytes.Count(rest, []byte("\n")))
}

func TestOutput_DoesNotWaitForFile(t *testing.T) {
	t.Parallel()
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)
	defer file.Close() //nolint:errcheck // The test does not depend on it.
	out := newOutput(file, zap.NewNop(), func() {})
	require.NoError(t, out.printEvents(t.Context(), 1000, lineOf("one")))
	require.EqualValues(t, 1000, out.events.Load())
}

// The pipe's reader is slow for a while. Afterwards the writes grow again.
func TestOutput_WritesGrowWhenReaderRecovers(t *testing.T) {
	t.Parallel()
	from, to, err := os.Pipe()
	require.NoError(t, err)
	defer from.Close() //nolint:errcheck // The test reads it to its end.
	out := newOutput(to, zap.NewNop(), func() {})
	line := lineOf("an event")(0).line()
	go func() {
		for range 12 { // as often as it takes to halve the size to nothing
			<-time.After(2 * slowRead) // The reader is slow.
			_, _ = io.ReadFull(from, make([]byte, len(line)))
		}
		_, _ = io.Copy(io.Discard, from)
	}()
	for range 12 {
		require.NoError(t, out.printEvents(t.Context(), 1, lineOf("an event")))
	}
	require.NoError(t, out.printEvents(t.Context(), 100_000, lineOf("an event")))
	require.Greater(t, out.size, firstSize)
	require.NoError(t, to.Close())
}

// A slow program reads a backlog of lines, and what it has handled is checkpointed meanwhile. Reading a line means that
// it has handled the previous one.
func TestPrinter_CheckpointsProgressOfSlowReader(t *testing.T) {
	t.Parallel()
	from, to, err := os.Pipe()
	require.NoError(t, err)
	defer from.Close() //nolint:errcheck // The test reads it to its end.
	path := filepath.Join(t.TempDir(), "a")
	require.NoError(t, os.WriteFile(path, []byte("line\n"), 0o600))
	files, err := OpenFiles(filepath.Dir(path), Request{Log: zap.NewNop()})
	require.NoError(t, err)
	c := &filesConsumer{files: files, config: Config{
		Log: zap.NewNop(), Options: consumer.Options{CheckpointCount: 1000},
	}}
	c.config.CheckpointInterval = 10 * time.Millisecond
	saved, over := make(chan int64), make(chan struct{})
	owned := balancertest.NewPartition("a", &balancertest.Options{
		OnCheckpoint: func(_ context.Context, c balancertest.Checkpoint) error {
			select {
			case saved <- c.Position.SequenceNumber():
			case <-over:
			}
			return nil
		},
	})
	c.out = newOutput(to, zap.NewNop(), owned.Drain)
	ended := make(chan error, 1)
	go func() { ended <- owned.Run(c.handle) }()
	lines := bufio.NewReaderSize(from, 16) // small, so that it does not read ahead
	covered := int64(-1)
	read := func(handled int64) {
		_, err := lines.ReadBytes('\n')
		require.NoError(t, err)
		for covered < handled { // Nothing else is read until then.
			next := <-saved
			require.Greater(t, next, covered)
			require.LessOrEqual(t, next, handled)
			covered = next
		}
	}
	read(0) // There is no other line, so it counts as handled after a while.
	require.NoError(t, os.WriteFile(path, bytes.Repeat([]byte("line\n"), 2000), 0o600))
	for handled := range int64(5) {
		read(handled)
	}
	require.NoError(t, from.Close())
	close(over)
	require.NoError(t, <-ended)
}

type onlyRuns struct {
	Runner

	run func(context.Context) error
}

func (m onlyRuns) Run(ctx context.Context) error { return m.run(ctx) }

// Ctrl-C stops the consumer and, a moment later, the program that reads its output. The last checkpoint is written
// after that, so it does not cover what the program has not handled.
func TestOutput_ReaderExitsWithConsumer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from, to, err := os.Pipe()
		require.NoError(t, err)
		defer to.Close() //nolint:errcheck // Nothing was written.
		config := Config{Output: to, Log: zap.NewNop(), OnMember: func(Runner) {}}
		ctx, signal := context.WithCancel(t.Context())
		var beforeLastCheckpoint error
		ended := make(chan error, 1)
		go func() {
			ended <- config.consume(ctx, func(out *output) (Runner, error) {
				return onlyRuns{run: func(ctx context.Context) error {
					<-ctx.Done()
					beforeLastCheckpoint = out.check()
					return nil
				}}, nil
			})
		}()
		synctest.Wait()
		signal()
		pass(readerExitDelay / 2)
		require.NoError(t, from.Close())
		require.Error(t, <-ended)
		require.ErrorIs(t, beforeLastCheckpoint, syscall.EPIPE)
	})
}

// The program in the pipe takes seconds for each line, and lines are rare. A checkpoint that is due must not cover the
// line that it has just begun.
func TestPrinter_DoesNotCheckpointLineJustRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from, to, err := os.Pipe()
		require.NoError(t, err)
		defer to.Close()   //nolint:errcheck // The test does not depend on it.
		defer from.Close() //nolint:errcheck // Likewise.
		p := startPrintingTo(t, to)
		read := func() {
			p.write(1)
			pass(time.Second / 2)
			_, err := from.Read(make([]byte, usualPipe))
			require.NoError(t, err)
		}
		read()
		pass(3 * time.Second)
		read()
		pass(time.Minute) // There is no other line, so it counts as handled after a while.
		p.Drain()
		require.NoError(t, <-p.ended)
		require.Equal(t, []string{"0 at 5s", "1 at 10s"}, p.saved)
	})
}
