package consumer_test

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/tenure-go/tenure/internal/groups/admin"
)

func TestHealth_RetryingMemberIsNotReadyAndKeepsPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		bad := w.start(backlog(5), w.each(alwaysFails), options{})
		pass(7 * time.Second)
		require.Error(t, bad.Ready())

		// A member that would succeed joins. The partition stays, and is reported.
		good := w.start(backlog(5), w.each(nil), options{})
		pass(10 * time.Minute)
		require.Empty(t, w.handled())
		require.Equal(t, "p1", w.snapshot(w.operator()).Failures["0"].OwnerID)
		require.Error(t, bad.Ready())
		require.NoError(t, good.Ready())

		// Once the broken member has stopped, no event is missing.
		require.NoError(t, bad.stop())
		w.awaitHandled(5)
		require.Equal(t, upTo(5), w.handled())
	})
}

// A broken deployment is never ready, whether it is splitting batches, skipping events, or has reached the limit.
func TestHealth_SkippingMemberIsNotReady(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		bad := w.start(backlog(50), consumer.Batch(50, time.Second, func(context.Context, []event) error {
			pass(2 * time.Second)
			return errBroken
		}), options{SkipAfter: 1})
		for range 120 {
			pass(time.Second)
			require.Error(t, bad.Ready())
		}
		require.Equal(t, upTo(10), w.skipped())
		require.Contains(t, w.logged("event failed")[0].ContextMap()["error"], "Options.MaxConsecutiveSkips")
	})
}

// The backoff starts over for each event, so each bad one costs its partition 1 s + 2 s. A panic is like an error.
func TestRetries_BackoffRestartsForEachEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var bad []int64
		for n := int64(50); n < 2000; n += 97 {
			bad = append(bad, n)
		}
		var tries atomic.Int64
		p := w.start(backlog(2000), w.each(func(n int64) error {
			if slices.Contains(bad, n) {
				tries.Add(1)
				panic("damaged picture")
			}
			return nil
		}), options{SkipAfter: 3})
		w.awaitHandled(1)
		require.InDelta(t, 3*len(bad), w.awaitHandled(2000-len(bad)).Seconds(), 2)
		require.Equal(t, upTo(2000, bad...), w.handled())
		require.EqualValues(t, 3*len(bad), tries.Load())
		require.Equal(t, bad, w.skipped())
		require.Contains(t, string(w.Value(keyOf("skipped", "0/50"))), "damaged picture")
		require.InDelta(t, len(bad), p.counter(t, "tenure_events_missed_total", "skipped"), 0)
	})
}

// Failures that count toward SkipAfter keep their backoff, even when they look like an outage.
func TestRetries_BackoffDoublesUpToOneMinute(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var delays []time.Duration
		last := time.Now()
		w.start(backlog(1), w.each(func(int64) error {
			delays, last = append(delays, time.Since(last)), time.Now()
			if len(delays) == 3 {
				return tenure.RetryAfter(7*time.Second, errBroken)
			}
			if len(delays) < 7 {
				return errBroken
			}
			return nil
		}), options{RetryDelay: 5 * time.Second, SkipAfter: 100})
		w.awaitHandled(1)
		const s = time.Second
		require.Equal(t, []time.Duration{5 * s, 10 * s, 7 * s, 40 * s, 60 * s, 60 * s}, delays[1:])
	})
}

// One row of a bulk load is too long. Only that event is skipped, after it has used up its own attempts.
func TestBatch_IsHalvedOnFailure(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		calls, alone := 0, 0
		w.start(backlog(300), consumer.Batch(300, 5*time.Second, func(ctx context.Context, events []event) error {
			if calls++; !slices.ContainsFunc(events, func(e event) bool { return e.Value == 111 }) {
				return w.record(ctx, events)
			}
			if len(events) == 1 {
				alone++
			}
			return errBroken
		}), options{SkipAfter: 3})
		require.Less(t, w.awaitHandled(299), 5*time.Second)
		require.Equal(t, upTo(300, 111), w.handled())
		require.Equal(t, []int64{111}, w.skipped())
		require.Equal(t, 3, alone)
		require.Less(t, calls, 25)
	})
}

func TestBatch_IsNotSplitByTransientErrors(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		calls := 0
		w.start(backlog(100), consumer.Batch(100, time.Second, func(ctx context.Context, events []event) error {
			assert.Len(t, events, 100)
			if calls++; calls <= 3 {
				return tenure.Transient(errBroken)
			}
			return w.record(ctx, events)
		}), options{SkipAfter: 1})
		require.GreaterOrEqual(t, w.awaitHandled(100), 7*time.Second)
		require.Empty(t, w.skipped())
	})
}

// A dependency of some events is down for a while. Those events are not skipped.
func TestSkip_IgnoresTransientFailures(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var failures atomic.Int64
		w.start(backlog(100, keys(10)), consumer.Batch(300, 0, func(ctx context.Context, events []event) error {
			if slices.ContainsFunc(events, func(e event) bool { return e.Key == "7" }) && failures.Add(1) <= 5 {
				return tenure.Transient(errBroken)
			}
			return w.record(ctx, events)
		}), options{Concurrency: 4, SkipAfter: 2})
		w.awaitHandled(100)
		require.ElementsMatch(t, upTo(100), w.handled())
		require.Greater(t, failures.Load(), int64(5))
	})
}

// Every call fails for 20 minutes. There are few calls, and the limit bounds the skips if the errors are not marked.
func TestSkip_IsLimitedDuringOutage(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err  error
		most int
	}{"transient": {tenure.Transient(errBroken), 0}, "not marked": {errBroken, 10}} {
		subtest(t, name, func(t *testing.T, w *world) {
			var calls atomic.Int64
			until := time.Now().Add(20 * time.Minute)
			w.start(backlog(1000, keys(20)), w.each(func(int64) error {
				if pass(10 * time.Millisecond); time.Now().Before(until) {
					calls.Add(1)
					return test.err
				}
				return nil
			}), options{Concurrency: 16, SkipAfter: 3})
			pass(22 * time.Minute)
			skipped := w.skipped()
			require.LessOrEqual(t, len(skipped), test.most)
			require.ElementsMatch(t, upTo(1000, skipped...), w.handled())
			require.Less(t, calls.Load(), int64(600))
		})
	}
}

func TestSkip_ConsecutiveCountSurvivesRestarts(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		o := options{SkipAfter: 2, MaxConsecutiveSkips: 5}
		first := w.start(backlog(20), w.each(alwaysFails), o)
		w.await("some events are skipped", func() bool { return w.checkpoint().SequenceNumber >= 2 })
		first.crash()
		for range 2 {
			p := w.start(backlog(20), w.each(alwaysFails), o)
			pass(time.Minute)
			require.NoError(t, p.stop())
			require.Equal(t, upTo(5), w.skipped())
		}

		// A success resets the count, and a permanent error counts too.
		w.start(backlog(20), w.each(failsAt(tenure.Permanent(errBroken), upTo(20, 5)...)), o)
		pass(time.Minute)
		require.Equal(t, upTo(11, 5), w.skipped())
		require.Equal(t, []int64{5}, w.handled())
	})
}

// The reader is taken over during the attempts of an event, which restarts the partition.
func TestRetries_OutlastPartitionRestart(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			read, err := backlog(2).open(ctx, id, after)
			return func(ctx context.Context, limit int) (page, error) {
				ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
				defer cancel()
				if p, err := read(ctx, limit); err == nil {
					return p, nil
				}
				return page{}, consumer.ErrTakenOver
			}, err
		}}
		var tries atomic.Int64
		w.start(s, w.each(func(n int64) error {
			if n == 0 && tries.Add(1) < 10 {
				return errBroken
			}
			return nil
		}), options{SkipAfter: 3})
		w.awaitHandled(1)
		require.Equal(t, []int64{0}, w.skipped())
		require.EqualValues(t, 3, tries.Load())
	})
}

// hangsAt returns a handler whose calls with one event return an error once they are canceled. It counts those that
// have no other event.
func (w *world) hangsAt(bad int64, size int, err error, alone *atomic.Int64) handler {
	return consumer.Batch(size, 0, func(ctx context.Context, events []event) error {
		if !slices.ContainsFunc(events, func(e event) bool { return e.Value == bad }) {
			pass(700 * time.Millisecond)
			return w.record(ctx, events)
		}
		if len(events) == 1 {
			alone.Add(1)
		}
		<-ctx.Done()
		return err
	})
}

func TestRetries_CountStalledCall(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ size, concurrency int }{
		"single events": {1, 1}, "batches": {8, 1}, "concurrent calls": {1, 2},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var attempts atomic.Int64
			o := options{SkipAfter: 2, Concurrency: test.concurrency, StallLimit: 3 * time.Second}
			w.start(backlog(20), w.hangsAt(5, test.size, context.Canceled, &attempts).OnSkip(
				func(_ context.Context, _ event, cause error) error {
					assert.ErrorIs(t, cause, balancer.ErrStalled)
					return nil
				}), o)
			w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 19 })
			require.Equal(t, []int64{5}, w.skipped())
			require.EqualValues(t, 2, attempts.Load())
			require.Equal(t, upTo(20, 5), slices.Compact(slices.Sorted(slices.Values(w.handled()))))
		})
	}
}

func TestRetries_RepeatStalledEventIfNotSkipped(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ call, onSkip error }{
		"a transient error": {call: tenure.Transient(errBroken)},
		"OnSkip fails":      {call: errBroken, onSkip: errBroken},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var attempts atomic.Int64
			onSkip := func(context.Context, event, error) error { return test.onSkip }
			o := options{SkipAfter: 1, StallLimit: 3 * time.Second}
			w.start(backlog(2), w.hangsAt(0, 1, test.call, &attempts).OnSkip(onSkip), o)
			w.await("the event is retried", func() bool { return attempts.Load() >= 3 })
			require.Empty(t, w.skipped())
		})
	}
}

func TestSkip_WaitsForOnSkipToSucceed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		calls := 0
		w.start(backlog(5), w.each(failsAt(tenure.Permanent(errBroken), 2)).OnSkip(
			func(_ context.Context, e event, cause error) error {
				assert.EqualValues(t, 2, e.Value)
				//nolint:testifylint // require must not be called outside the test's goroutine.
				assert.ErrorIs(t, cause, errBroken)
				assert.Less(t, w.checkpoint().SequenceNumber, int64(2))
				switch calls++; calls {
				case 1:
					return errors.New("the queue is away")
				case 2:
					panic("the queue is broken")
				}
				return nil
			}), options{})
		w.awaitHandled(4)
		require.Equal(t, 3, calls)
		require.Equal(t, upTo(5, 2), w.handled())
		require.Equal(t, []int64{2}, w.skipped())
	})
}

// etcd rejects the transaction that has the record of a skipped event. No later checkpoint covers the event, because it
// would be lost without a trace.
func TestSkip_EventIsNotCoveredWithoutRecord(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		accepts := w.rejectSkipRecords()
		h := w.each(failsAt(tenure.Permanent(errBroken), 3))
		p := w.start(backlog(10), h, options{Concurrency: 4})
		pass(time.Minute)
		require.NoError(t, p.stop())
		require.Less(t, w.checkpoint().SequenceNumber, int64(3))
		require.Empty(t, w.skipped())

		accepts.Store(true)
		w.start(backlog(10), h, options{Concurrency: 4})
		w.await("the event is skipped", func() bool { return w.checkpoint().SequenceNumber == 9 })
		require.Equal(t, []int64{3}, w.skipped())
	})
}

func TestFailure_UndecodableEventBlocksLaterEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(10, func(e *event) { e.Err = failsAt(errBroken, 4)(e.Value) }), w.each(nil),
			options{Concurrency: 4, SkipAfter: 4})
		w.awaitHandled(4)
		pass(6 * time.Second)
		require.ElementsMatch(t, upTo(4), w.handled())
		w.awaitHandled(9)
		require.ElementsMatch(t, upTo(10, 4), w.handled())
		require.Equal(t, []int64{4}, w.skipped())
	})
}

// The status names the event that currently blocks the partition, not an earlier one, and none once it continues.
func TestFailure_BlockingEventIsPublished(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			var fixed atomic.Int64 // up to this event
			w.start(backlog(20, keys(1)), w.each(func(n int64) error {
				if n == 15 {
					pass(20 * time.Second)
				} else if n > fixed.Load() && n%5 == 0 {
					return fmt.Errorf("picture %d is damaged", n)
				}
				return nil
			}), options{Concurrency: concurrency})
			mirror, err := admin.Watch(w.ctx, w.operator(), group, &admin.WatchOptions{Checkpoints: true})
			require.NoError(t, err)
			defer mirror.Close()
			for _, bad := range []int64{5, 10} {
				w.awaitHandled(int(bad))
				pass(2 * time.Second)
				failure := mirror.Snapshot().Failures["0"]
				require.Equal(t, &bad, failure.SequenceNumber)
				require.Contains(t, failure.Error, fmt.Sprintf("picture %d is damaged", bad))
				fixed.Store(bad)
			}
			w.awaitHandled(15)
			pass(15 * time.Second)
			slow := mirror.Snapshot().Failures["0"]
			require.Equal(t, new(int64(15)), slow.SequenceNumber)
			require.Equal(t, 12, slow.Seconds)

			w.awaitHandled(20)
			pass(time.Second)
			require.Empty(t, mirror.Snapshot().Failures)
		})
	}
}

// "tenure event skip" needs a checkpoint directly before the event that fails, even if that is the partition's first.
func TestSkip_OperatorCanSkipBlockingEvent(t *testing.T) {
	t.Parallel()
	for _, bad := range []int64{0, 7} {
		subtest(t, strconv.FormatInt(bad, 10), func(t *testing.T, w *world) {
			o := options{CheckpointInterval: time.Hour}
			w.start(backlog(10), w.each(failsAt(errBroken, bad)), o)
			pass(5 * time.Second)
			require.NotEmpty(t, w.Value(keyOf("checkpoint", "0")))
			require.Equal(t, bad-1, w.checkpoint().SequenceNumber)
			w.rewrite(bad)
			w.awaitHandled(9)
			require.Equal(t, upTo(10, bad), w.handled())
		})
	}
}
