package consumer_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
)

// An event tells its handler where it comes from, and under which fencing token it is handled.
func TestEach_EventNamesItsPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		check := consumer.Each(func(ctx context.Context, e event) error {
			assert.Equal(t, group, e.Partition.Group)
			assert.Equal(t, "0", e.Partition.ID)
			assert.Positive(t, e.Partition.FencingToken)
			return w.record(ctx, []event{e})
		})

		// The first owner starts without a checkpoint.
		first := w.start(backlog(200), check, options{})
		w.awaitHandled(200)
		require.NoError(t, first.stop())

		// The second one continues from it.
		w.start(backlog(400), check, options{})
		w.awaitHandled(400)
		require.Equal(t, upTo(400), w.handled())
	})
}

// The trust clock must be read before each call (G2). But each reading is a system call, so a second one per event
// would cost throughput.
func TestEach_ReadsTrustClockOncePerEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var readings atomic.Int64
		read := w.clock
		w.clock = func() time.Duration {
			readings.Add(1)
			return read()
		}

		const events = 20_000
		w.start(backlog(events), w.each(nil), options{})
		w.awaitHandled(events)

		// Renewals and checkpoints read the clock too.
		require.GreaterOrEqual(t, readings.Load(), int64(events))
		require.Less(t, readings.Load(), int64(events*3/2))
	})
}

// Timers stand still while a machine is suspended, so only the trust clock shows that the lease has expired. No call
// may start under the old ownership afterwards (G2).
func TestEach_StartsNoCallAfterSuspend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var suspendedFor atomic.Int64
		read := w.clock
		w.clock = func() time.Duration { return read() + time.Duration(suspendedFor.Load()) }

		// The machine is suspended for an hour during the call for event 3.
		var firstToken atomic.Int64
		w.start(backlog(10), consumer.Each(func(ctx context.Context, e event) error {
			firstToken.CompareAndSwap(0, e.Partition.FencingToken)
			isFirstOwnership := e.Partition.FencingToken == firstToken.Load()

			if isFirstOwnership && e.Value == 3 {
				suspendedFor.Store(int64(time.Hour))
			}
			assert.False(t, isFirstOwnership && e.Value > 3, "event %d has started without trust", e.Value)
			return w.record(ctx, []event{e})
		}), options{})

		// The member claims the partition again, and handles the rest under the new ownership.
		w.await("the last event is handled", func() bool { return slices.Contains(w.handled(), 9) })
	})
}

// Calls pause while a checkpoint has waited for a whole interval. Otherwise a crash would repeat all that was handled
// since etcd last accepted one.
func TestCheckpoint_OverdueBlocksCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The handler gets through ten events a second, and a checkpoint is due every 5 s.
		w.start(backlog(10_000), w.each(takes(100*time.Millisecond)), options{})
		pass(7 * time.Second)

		// etcd runs out of space. It still renews the lease, but the checkpoint after 10 s is overdue after 15 s.
		w.SetNoSpace(true)
		pass(time.Minute)
		require.Less(t, len(w.handled()), 160)

		// etcd has space again, and the calls continue where they have paused.
		w.SetNoSpace(false)
		w.awaitHandled(400)
		require.Equal(t, upTo(400), w.handled()[:400])
	})
}

// At any moment, a crash would repeat at most CheckpointCount events, even if etcd is slow.
func TestCheckpoint_CountLimitsRepeats(t *testing.T) {
	t.Parallel()

	const (
		events = 2000
		count  = 100
	)
	for _, test := range []struct{ size, concurrency int }{{1, 1}, {30, 1}, {500, 1}, {1, 8}, {30, 8}} {
		subtest(t, fmt.Sprintf("%dx%d", test.size, test.concurrency), func(t *testing.T, w *world) {
			// A crash would repeat the events that have begun, and that the checkpoint in etcd does not cover.
			var begun atomic.Int64
			check := consumer.Batch(test.size, 0, func(ctx context.Context, batch []event) error {
				total := begun.Add(int64(len(batch)))
				assert.LessOrEqual(t, total-w.checkpoint().coveredEvents(), int64(count))
				return w.record(ctx, batch)
			})

			// Calls take no time and etcd is slow, so the handler would outrun its checkpoints.
			owner := w.start(backlog(events, keys(50)), check, options{CheckpointCount: count, Concurrency: test.concurrency})
			owner.link.Delay(20 * time.Millisecond)
			w.awaitHandled(events)

			// The limit is not kept by writing all the time: on average, a checkpoint advances by about half of it, or more.
			client, _ := w.Client()
			checkpoint, err := client.Get(w.ctx, keyOf("checkpoint", "0"))
			require.NoError(t, err)
			require.LessOrEqual(t, checkpoint.Kvs[0].Version, int64(2*events/count+5), "checkpoints were written")
		})
	}
}

// A handler that calls runtime.Goexit, as t.FailNow does, neither returns nor panics. Its partition must not hang.
func TestFailure_GoexitRestartsPartition(t *testing.T) {
	t.Parallel()

	for _, concurrency := range []int{1, 4} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			// The first call for event 5 ends its goroutine.
			var exited atomic.Bool
			w.start(backlog(10), w.each(func(n int64) error {
				if n == 5 && !exited.Swap(true) {
					runtime.Goexit()
				}
				return nil
			}), options{Concurrency: concurrency})

			// The run fails with that cause, and the next one handles the remaining events.
			w.awaitHandled(10)
			require.ElementsMatch(t, upTo(10), w.handled())
			require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "runtime.Goexit")
		})
	}
}

// coveredEvents returns the number of events up to the position, and in the list of those handled ahead of it.
func (c stored) coveredEvents() int64 {
	covered := c.SequenceNumber + 1
	for _, ahead := range c.handledAhead() {
		covered += ahead.To - ahead.From + 1
	}

	return covered
}
