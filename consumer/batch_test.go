package consumer_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// A handler whose calls take equally long for any number of events needs full batches. Neither slow calls, nor
// checkpoints, nor planned moves make them smaller.
func TestBatch_BulkWritersGetFullBatches(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A database takes 4 s for each batch, which allows 15 batches a minute.
		const (
			size      = 300
			perMinute = 15 * size
		)
		write := consumer.Batch(size, 5*time.Millisecond, func(ctx context.Context, events []event) error {
			pass(4 * time.Second)
			assert.Len(t, events, size)
			return w.record(ctx, events)
		})

		for minutes := 1; minutes <= 3; minutes++ {
			// An owner works for a minute, and reaches nine tenths of the possible throughput.
			owner := w.start(backlog(100_000), write, options{})
			pass(time.Minute)
			require.NoError(t, owner.stop())
			require.Greater(t, len(w.handled()), minutes*perMinute*9/10)

			// Its drain has waited for the last batch, so the checkpoint covers exactly what was written.
			require.Equal(t, upTo(w.checkpoint().SequenceNumber+1), w.handled())
		}
	})
}

// A batch waits to fill for the configured time, counted from its first event. If each event restarted the wait, a
// steady stream would delay the batch until it is full.
func TestBatch_WaitsToFill(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The batch is too large to fill, and 125 events arrive during its wait.
		write := consumer.Batch(10_000, 5*time.Second, func(ctx context.Context, events []event) error {
			assert.InDelta(t, 125, len(events), 1)
			return w.record(ctx, events)
		})

		w.start(oneEventEvery40ms(), write, options{})
		w.awaitHandled(240)
	})
}

// "tenure consume" adapts the size of its batches to the speed of its reader. Its limit is read before each call, and
// cannot exceed the handler's own size.
func TestBatch_DriverCanLimitSize(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The limit starts at 0, which counts as 1. After each call, it is four times the size of that batch.
		var limit atomic.Int64
		var limited options
		limited.Driver = &driver.Config{BatchLimit: func(string) int { return int(limit.Load()) }}

		var sizes []int
		w.start(backlog(100), consumer.Batch(40, time.Second, func(ctx context.Context, events []event) error {
			sizes = append(sizes, len(events))
			limit.Store(int64(4 * len(events)))
			return w.record(ctx, events)
		}), limited)

		// The fourth batch has the handler's size, and the fifth has the remaining events.
		w.awaitHandled(100)
		require.Equal(t, []int{1, 4, 16, 40, 39}, sizes)
	})
}

// The consumer does not depend on what a handler does with its slice.
func TestBatch_HandlerMayModifySlice(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The handler erases every batch, even those that fail because of event 5.
		w.start(backlog(20), consumer.Batch(8, time.Second, func(ctx context.Context, events []event) error {
			defer clear(events)

			if slices.ContainsFunc(events, func(e event) bool { return e.Value == 5 }) {
				return tenure.Permanent(errBroken)
			}
			return w.record(ctx, events)
		}), options{})

		// The retries still get the original events, and the right one is skipped.
		w.awaitHandled(19)
		require.Equal(t, upTo(20, 5), w.handled())
		require.Equal(t, []int64{5}, w.skipped())
	})
}

// oneEventEvery40ms returns a stream of 1,000 events, whose reads each take 40 ms and return a single event.
func oneEventEvery40ms() stream {
	return stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
		read, err := backlog(1000).open(ctx, id, after)

		return func(ctx context.Context, _ int) (page, error) {
			pass(40 * time.Millisecond)
			return read(ctx, 1)
		}, err
	}}
}
