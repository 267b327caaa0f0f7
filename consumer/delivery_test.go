package consumer_test

import (
	"context"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// Each event takes 200 ms and must not be repeated. However long a process has run, it stops after the current one.
func TestDrain_WaitsForOneCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		send := consumer.Each(func(ctx context.Context, e event) error {
			pass(200 * time.Millisecond)
			//nolint:testifylint // require must not be called outside the test's goroutine.
			assert.NoError(t, ctx.Err(), "the call was interrupted")
			assert.Equal(t, group, e.Partition.Group)
			assert.Equal(t, "0", e.Partition.ID)
			assert.Positive(t, e.Partition.FencingToken)
			return w.record(ctx, []event{e})
		})
		for old := w.start(backlog(400), send, options{}); len(w.handled()) < 400; {
			pass(20 * time.Second)
			next := w.start(backlog(400), send, options{})
			pass(2123 * time.Millisecond)
			began := time.Now()
			require.NoError(t, old.stop())
			require.Less(t, time.Since(began), time.Second)
			old = next
		}
		require.Equal(t, upTo(400), w.handled())
	})
}

// A handler writes each batch to a database, which takes 4 s for any number of events. It gets full batches, and
// planned moves wait for them.
func TestBatch_BulkWritersGetFullBatches(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		write := consumer.Batch(300, 5*time.Millisecond, func(ctx context.Context, events []event) error {
			pass(4 * time.Second)
			assert.Len(t, events, 300)
			return w.record(ctx, events)
		})
		for move := range 3 {
			p := w.start(backlog(100_000), write, options{})
			pass(time.Minute)
			require.NoError(t, p.stop())
			require.Greater(t, len(w.handled()), (move+1)*15*300*9/10)
			require.Equal(t, upTo(w.checkpoint().SequenceNumber+1), w.handled())
		}
	})
}

// A batch waits to fill for the configured time, counted from its first event. A drain does not wait for it.
func TestBatch_WaitsToFill(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		trickle := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			all, err := backlog(1000).open(ctx, id, after)
			return func(ctx context.Context, _ int) (page, error) {
				pass(40 * time.Millisecond)
				return all(ctx, 1)
			}, err
		}}
		write := consumer.Batch(10_000, 5*time.Second, func(ctx context.Context, events []event) error {
			assert.InDelta(t, 125, len(events), 1)
			return w.record(ctx, events)
		})
		p := w.start(trickle, write, options{})
		w.awaitHandled(240)
		pass(2 * time.Second)
		began := time.Now()
		require.NoError(t, p.stop())
		require.Less(t, time.Since(began), time.Second)
		require.Equal(t, upTo(w.checkpoint().SequenceNumber+1), w.handled())

		w.start(trickle, write, options{})
		w.awaitHandled(370)
		require.Equal(t, upTo(int64(len(w.handled()))), w.handled())
	})
}

func TestDrain_LogsCallThatRisksTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(3), w.each(func(n int64) error {
			pass([]time.Duration{12 * time.Second, time.Minute, time.Second}[n])
			return nil
		}), options{})
		w.awaitHandled(1)
		require.Empty(t, w.logged("half of the drain timeout"))
		pass(13 * time.Second)
		require.Len(t, w.logged("half of the drain timeout"), 1, "while the call still runs")
		w.awaitHandled(3)
		warnings := w.logged("half of the drain timeout")
		require.Len(t, warnings, 3, "after 12, 25 and 50 s")
		require.EqualValues(t, 1, warnings[0].ContextMap()["sequence_number"])
		require.Contains(t, warnings[0].ContextMap()["remedy"], "Options.DrainTimeout")
	})
}

// A call does not count once the drain has timed out, although it returns nil. The calls before it do.
func TestDrain_TimeoutKeepsEarlierWork(t *testing.T) {
	t.Parallel()
	for name, overdue := range map[string]time.Duration{"it returns": 0, "it hangs": time.Minute} {
		subtest(t, name, func(t *testing.T, w *world) {
			p := w.start(backlog(50), consumer.Each(func(ctx context.Context, e event) error {
				if e.Value == 7 {
					<-ctx.Done()
					//nolint:testifylint // require must not be called outside the test's goroutine.
					assert.ErrorIs(t, context.Cause(ctx), balancer.ErrDrainTimeout)
					pass(overdue)
				}
				return nil
			}), options{Options: balancer.Options{DrainTimeout: time.Second, CheckpointInterval: time.Hour}})
			pass(3 * time.Second)
			_ = p.stop()
			pass(2 * time.Minute)
			require.EqualValues(t, 6, w.checkpoint().SequenceNumber)
			require.Len(t, w.logged("events will repeat"), 1)
		})
	}
}

// etcd renews leases while it is out of space, but accepts no checkpoints.
func TestCheckpoint_OverdueBlocksCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(10_000), w.each(takes(100*time.Millisecond)), options{})
		pass(7 * time.Second)
		w.SetNoSpace(true)
		pass(time.Minute)
		require.Less(t, len(w.handled()), 160)
		w.SetNoSpace(false)
		w.awaitHandled(400)
		require.Equal(t, upTo(400), w.handled()[:400])
	})
}

// At any moment, a crash would repeat at most CheckpointCount events, even if etcd is slow.
func TestCheckpoint_CountLimitsRepeats(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ size, concurrency int }{{1, 1}, {30, 1}, {500, 1}, {1, 8}, {30, 8}} {
		subtest(t, strconv.Itoa(test.size)+"x"+strconv.Itoa(test.concurrency), func(t *testing.T, w *world) {
			const events, count = 2000, 100
			var begun atomic.Int64
			p := w.start(backlog(events, keys(50)), consumer.Batch(test.size, 0, func(ctx context.Context, all []event) error {
				total, c := begun.Add(int64(len(all))), w.checkpoint()
				covered := c.SequenceNumber + 1
				for _, r := range c.handledAhead() {
					covered += r.To - r.From + 1
				}
				assert.LessOrEqual(t, total-covered, int64(count))
				return w.record(ctx, all)
			}), options{CheckpointCount: count, Concurrency: test.concurrency})
			p.link.Delay(20 * time.Millisecond)
			w.awaitHandled(events)
			client, _ := w.Client()
			got, err := client.Get(w.ctx, keyOf("checkpoint", "0"))
			require.NoError(t, err)
			require.LessOrEqual(t, got.Kvs[0].Version, int64(2*events/count+5), "checkpoints were written")
		})
	}
}

// A callback calls runtime.Goexit. The partition's run fails, and the member restarts it.
func TestFailure_GoexitRestartsPartition(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			var exited atomic.Bool
			w.start(backlog(10), w.each(func(n int64) error {
				if n == 5 && !exited.Swap(true) {
					runtime.Goexit()
				}
				return nil
			}), options{Concurrency: concurrency})
			w.awaitHandled(10)
			require.ElementsMatch(t, upTo(10), w.handled())
			require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "runtime.Goexit")
		})
	}
}

func TestBatch_DriverCanLimitSize(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var sizes []int
		var limit atomic.Int64
		var o options
		o.Driver = &driver.Config{BatchLimit: func(string) int { return int(limit.Load()) }}
		w.start(backlog(100), consumer.Batch(40, time.Second, func(ctx context.Context, events []event) error {
			sizes = append(sizes, len(events))
			limit.Store(int64(4 * len(events)))
			return w.record(ctx, events)
		}), o)
		w.awaitHandled(100)
		require.Equal(t, []int{1, 4, 16, 40, 39}, sizes)
	})
}

// The consumer does not depend on what a handler does with its slice.
func TestBatch_HandlerMayModifySlice(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(20), consumer.Batch(8, time.Second, func(ctx context.Context, events []event) error {
			defer clear(events)
			if slices.ContainsFunc(events, func(e event) bool { return e.Value == 5 }) {
				return tenure.Permanent(errBroken)
			}
			return w.record(ctx, events)
		}), options{})
		w.awaitHandled(19)
		require.Equal(t, upTo(20, 5), w.handled())
		require.Equal(t, []int64{5}, w.skipped())
	})
}

// Each reading is a system call.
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

		require.GreaterOrEqual(t, readings.Load(), int64(events))
		require.Less(t, readings.Load(), int64(events*3/2))
	})
}

// The machine is suspended during a call. Timers stand still meanwhile, so only the trust clock shows it (G2).
func TestEach_StartsNoCallAfterSuspend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var suspended atomic.Int64
		read := w.clock
		w.clock = func() time.Duration { return read() + time.Duration(suspended.Load()) }

		var firstToken atomic.Int64
		w.start(backlog(10), consumer.Each(func(ctx context.Context, e event) error {
			firstToken.CompareAndSwap(0, e.Partition.FencingToken)
			isFirstOwnership := e.Partition.FencingToken == firstToken.Load()

			if isFirstOwnership && e.Value == 3 {
				suspended.Store(int64(time.Hour))
			}
			assert.False(t, isFirstOwnership && e.Value > 3, "event %d has started without trust", e.Value)
			return w.record(ctx, []event{e})
		}), options{})

		w.await("the last event is handled", func() bool { return slices.Contains(w.handled(), 9) })
	})
}
