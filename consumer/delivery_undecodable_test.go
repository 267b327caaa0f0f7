package consumer_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

func undecodableAt(err error, bad ...int64) func(*event) {
	return func(e *event) { e.Err = failsAt(err, bad...)(e.Value) }
}

// The schema registry is down for one read.
func TestUndecodable_IsReadAgain(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		ends := time.Now().Add(500 * time.Millisecond)
		w.start(backlog(50, func(e *event) {
			if time.Now().Before(ends) {
				e.Err = errBroken
			}
		}), w.each(nil), options{SkipAfter: 3})

		require.Less(t, w.awaitHandled(50), 2*time.Second)
		require.Equal(t, upTo(50), w.handled())
		require.Empty(t, w.skipped())
	})
}

func TestUndecodable_IsReportedAndCanBeSkippedByHand(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(20, keys(20), undecodableAt(errBroken, 9)), w.each(failsAt(errBroken, 2)), options{Concurrency: 4})
		pass(20 * time.Second)

		// An older event fails too, but it is this one that all keys wait for.
		failure := w.snapshot(w.operator()).Failures["0"]
		require.Equal(t, new(int64(9)), failure.SequenceNumber)
		require.Equal(t, groups.LimitUndecodable, failure.Limit)
		require.Len(t, w.logged(allKeysWait), 1)

		// Once the checkpoint covers it, reading passes it.
		w.rewrite(1, seqset.Range{From: 3, To: 9})
		w.awaitHandled(18)
		require.ElementsMatch(t, upTo(20, 2, 9), w.handled())
	})
}

func TestUndecodable_IsSkippedWithoutReadingItsPageAgain(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var read atomic.Int64
		bad := []int64{0, 10, 11, 49}
		s := backlog(50, undecodableAt(tenure.Permanent(errBroken), bad...), func(*event) { read.Add(1) })

		// Without concurrency, a skip waits for the events before it.
		var handledBefore []int
		w.start(s, w.each(takes(time.Second)).OnSkip(func(context.Context, event, error) error {
			handledBefore = append(handledBefore, len(w.handled()))
			return nil
		}), options{})

		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 49 })
		require.Equal(t, bad, w.skipped())
		require.Equal(t, []int{0, 9, 9, 46}, handledBefore)
		require.EqualValues(t, 50, read.Load())
	})
}

// The reader resolves "latest" itself, and its first event cannot be decoded.
func TestUndecodable_FirstEventIsNotLostByReopening(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var opened atomic.Int64
		w.start(stream{open: func(ctx context.Context, partition string, after tenure.Position) (reader, error) {
			n := opened.Add(1)
			if after.IsZero() {
				after = tenure.At(10*n - 1)
			}

			return backlog(30, func(e *event) { e.Err = failsAt(errBroken, 1)(n) }).open(ctx, partition, after)
		}}, w.each(nil), options{})

		w.await("the last event is handled", func() bool { return slices.Contains(w.handled(), 29) })
		require.Equal(t, upTo(30)[10:], w.handled())
	})
}

func TestUndecodable_IsReadAgainAlone(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var read atomic.Int64
		w.start(backlog(5000, undecodableAt(errBroken, 5), func(*event) { read.Add(1) }), w.each(nil), options{})

		// After the first page, there is one event every 8 s.
		pass(10 * time.Minute)
		require.Less(t, read.Load(), int64(1100))
	})
}

func TestUndecodable_ReportEndsWhenEventIsDeleted(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		var isDeleted atomic.Bool
		w.start(consumer.Poll(onePartition(), time.Second, func(context.Context, string, tenure.Position) (page, error) {
			if isDeleted.Load() {
				return page{}, nil
			}

			return page{Events: []event{{Position: tenure.At(0), Err: errBroken}}}, nil
		}), w.each(nil), options{})

		records := w.operator()
		w.await("the event is named", func() bool { return w.named(records) != nil })

		// No further event arrives.
		isDeleted.Store(true)
		w.await("nothing is failing", func() bool { return len(w.snapshot(records).Failures) == 0 })
	})
}
