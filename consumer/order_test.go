package consumer_test

import (
	"context"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

func TestOrder_BrokenPagePausesPartition(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		pages []page
		want  string
	}{
		"a repeated event":         {[]page{numbered(99, 99, 100)}, "99 after 99"},
		"an event at the start":    {[]page{numbered(4, 99)}, "4 after 4"},
		"an event in a passed gap": {[]page{numbered(5), {End: tenure.At(20)}, numbered(12, 99)}, "12 after 20"},
		"an end before its events": {[]page{{Events: numbered(99).Events, End: tenure.At(5)}}, "5 after 99"},
		"an end that goes back":    {[]page{{End: tenure.At(9)}, {End: tenure.At(8)}, numbered(99)}, "8 after 9"},
		"a start that goes back":   {[]page{{End: tenure.At(3)}, numbered(99)}, "3 after 4"},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.rewrite(4)
			w.start(pages(test.pages...), w.each(nil), options{})

			require.Contains(t, w.awaitPause(), "sequence number "+test.want)
			require.NotContains(t, w.handled(), int64(99))
		})
	}
}

// A source has inclusive bounds, so each page begins with the last event of the one before. With concurrent calls, both
// copies would run at once, and a ledger would record each in another row.
func TestOrder_OverlappingPagesRepeatNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := consumer.Poll(onePartition(), time.Second,
			func(_ context.Context, _ string, after tenure.Position) (page, error) {
				pass(time.Second)
				first := max(after.SequenceNumber(), 0)
				return numbered(first, first+1), nil
			})
		w.start(s, w.each(nil), options{Concurrency: 4})

		require.Contains(t, w.awaitPause(), "sequence number 1 after 1")
		require.ElementsMatch(t, upTo(2), w.handled())
	})
}

// An outbox is read in the order of its commits, with a cursor. Row 1 was committed after row 2.
func TestOrder_LateEventIsNotDropped(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		committed := []int64{0, 2, 1, 3}
		s := consumer.Poll(onePartition(), time.Second,
			func(_ context.Context, _ string, after tenure.Position) (page, error) {
				pass(time.Second)
				next, _ := strconv.Atoi(after.Offset())
				at := tenure.At(committed[next]).WithOffset(strconv.Itoa(next + 1))
				return page{Events: []event{{Value: committed[next], Position: at}}}, nil
			})
		w.start(s, newDatabase(w).handler(), options{})

		reason := w.awaitPause()
		require.Contains(t, reason, "sequence number 1 after 2")
		require.Contains(t, reason, "--to sequence:0")

		// The next reader finds the same, and the partition does not go past it.
		w.resume()
		w.await("it is paused again", func() bool { return len(w.logged("partition paused")) == 2 })
		require.Equal(t, []int64{0, 2}, w.handled())
	})
}

func TestOrder_IsCheckedAcrossReaders(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Each reader ignores its position, returns the same events, and fails.
		w.start(stream{open: func(ctx context.Context, id string, _ tenure.Position) (reader, error) {
			return failsAfter(5, func() error { return errBroken }).open(ctx, id, tenure.Earliest())
		}}, w.each(nil), options{})

		require.Contains(t, w.awaitPause(), "sequence number 0 after 4")
		require.Equal(t, upTo(5), w.handled())
	})
}

// resetAsAdvised runs the reset that a pause's reason or a log line proposes.
func (w *world) resetAsAdvised(advice string) {
	w.t.Helper()
	match := regexp.MustCompile(`--to sequence:(-?\d+)`).FindStringSubmatch(advice)
	require.NotNil(w.t, match, advice)

	number, err := strconv.ParseInt(match[1], 10, 64)
	require.NoError(w.t, err)
	w.reset(tenure.At(number))
}

func TestOrder_AdviceOfPauseSkipsNoBufferedEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The reader is ahead of the handler when event 18 arrives late.
		first := w.start(stream{open: func(ctx context.Context, id string, at tenure.Position) (reader, error) {
			read, err := pages(numbered(upTo(20, 18)...), numbered(18)).open(ctx, id, at)
			return func(ctx context.Context, limit int) (page, error) {
				pass(3 * time.Second)
				return read(ctx, limit)
			}, err
		}}, w.each(takes(time.Second)), options{})

		reason := w.awaitPause()
		require.NoError(t, first.stop())

		// The operator does what the reason says. By now the stream returns its events in order.
		w.resetAsAdvised(reason)
		w.resume()
		w.start(backlog(20), w.each(nil), options{})
		pass(time.Minute)

		// Calls that ended after the pause was written are repeated.
		require.Subset(t, w.handled(), upTo(20), reason)
	})
}
