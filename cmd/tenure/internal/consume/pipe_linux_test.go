package consume

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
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
