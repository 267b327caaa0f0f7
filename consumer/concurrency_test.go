package consumer_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// The stall limit applies to each call, even while others succeed.
func TestConcurrency_StallLimitAppliesToEachCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var tries atomic.Int32
		w.start(backlog(400, keys(20)), consumer.Each(func(ctx context.Context, e event) error {
			if began := time.Now(); e.Value == 3 && tries.Add(1) == 1 {
				<-ctx.Done()
				assert.Equal(t, 3*time.Second, time.Since(began))
				assert.ErrorIs(t, context.Cause(ctx), balancer.ErrStalled)
				return nil
			}
			pass(100 * time.Millisecond)
			return w.record(ctx, []event{e})
		}), options{Concurrency: 4, StallLimit: 3 * time.Second})
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 399 })
		require.EqualValues(t, 2, tries.Load())
		require.ElementsMatch(t, upTo(400), w.handled(), "no other call is repeated")

		pass(time.Minute)
		require.Empty(t, w.logged("handler failed"), "the partition has not restarted")

		failures := w.logged("event failed")
		require.Len(t, failures, 1, "waiting for events is not a stall")
		require.EqualValues(t, 3, failures[0].ContextMap()["sequence_number"])
	})
}

// All events belong to a few keys. The keys are divided among the calls, so that as many as possible run concurrently.
func TestConcurrency_DividesKeysAmongCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events, work = 2000, 100 * time.Millisecond
		s := backlog(events, keys(20))
		w.start(s, consumer.Batch(300, 5*time.Millisecond, func(ctx context.Context, all []event) error {
			pass(time.Duration(len(all)) * work)
			return w.record(ctx, all)
		}), options{Concurrency: 16})
		require.Less(t, w.awaitHandled(events), 2*events*work/16)
	})
}

// There are only a few more keys than calls. Each call still gets a full batch.
func TestConcurrency_FillsBatchesOfFewKeys(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events = 50_000
		var calls atomic.Int64
		w.start(backlog(events, keys(20)), consumer.Batch(100, 0, func(ctx context.Context, all []event) error {
			calls.Add(1)
			pass(30*time.Millisecond + time.Duration(len(all))*200*time.Microsecond)
			return w.record(ctx, all)
		}), options{Concurrency: 16})

		w.awaitHandled(events)
		require.Less(t, calls.Load(), int64(events/85))
	})
}

// Events arrive at a steady rate that the calls can sustain. None waits for much longer than a call takes.
func TestConcurrency_KeepsLatencyLow(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		keys                    int64
		every                   time.Duration
		perCall, perEvent, want time.Duration
	}{
		// If a call got only a sixteenth of the waiting events, 800 would have to pile up, for 400 ms.
		"batching saves time": {20, 500 * time.Microsecond, 30 * time.Millisecond, 0, 70 * time.Millisecond},

		// The calls are busy for 89% of the time. If one took all waiting events, each would wait for the others.
		"batching saves nothing": {1000, 700 * time.Microsecond, 0, 10 * time.Millisecond, 30 * time.Millisecond},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			const events = 6000
			var late atomic.Int64
			s, arrival := steady(test.every, keys(test.keys))
			w.start(s, consumer.Batch(100, 5*time.Millisecond, func(ctx context.Context, all []event) error {
				pass(test.perCall + time.Duration(len(all))*test.perEvent)
				for _, e := range all {
					if time.Since(arrival(e.Value)) > test.want {
						late.Add(1)
					}
				}
				return w.record(ctx, all)
			}), options{Concurrency: 16})

			w.awaitHandled(events)
			require.Less(t, late.Load(), int64(events/10))
		})
	}
}

func TestConcurrency_FillsBatches(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ size, concurrency int }{{500, 8}, {100, 64}} {
		subtest(t, strconv.Itoa(test.size), func(t *testing.T, w *world) {
			var full atomic.Int64
			s := backlog(1_000_000)
			w.start(s, consumer.Batch(test.size, time.Second, func(ctx context.Context, all []event) error {
				if len(all) == test.size {
					full.Add(int64(len(all)))
				}
				pass(time.Second)
				return w.record(ctx, all)
			}), options{Concurrency: test.concurrency})
			w.awaitHandled(40_000)
			require.Greater(t, full.Load(), int64(30_000))
			require.Empty(t, w.logged("batches will be smaller"))
		})
	}
}

func TestConcurrency_BatchesStayWithinBufferBytes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var inMemory atomic.Int64
		s := backlog(1_000_000, func(e *event) {
			e.Size = 1 << 20
			assert.LessOrEqual(t, inMemory.Add(1), int64(64))
		})
		w.start(s, consumer.Batch(500, time.Hour, func(ctx context.Context, all []event) error {
			pass(time.Second)
			inMemory.Add(-int64(len(all)))
			return w.record(ctx, all)
		}), options{Concurrency: 8})
		require.Less(t, w.awaitHandled(500), time.Minute)
	})
}

func TestConcurrency_LogsOptionsThatLimitBatches(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		options options
		size    int
	}{
		"CheckpointCount": {options{Concurrency: 8, CheckpointCount: 1000}, 31},
		"ReadAhead":       {options{Concurrency: 8, ReadAhead: 1000}, 125},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.start(backlog(0), consumer.Batch(500, 0, w.record), test.options)
			warnings := w.logged("batches will be smaller")
			require.Len(t, warnings, 1)
			require.EqualValues(t, test.size, warnings[0].ContextMap()["events"])
		})
	}
}

func TestConcurrency_IsFullyUsed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events, work = 12_800, 10 * time.Millisecond
		w.start(backlog(events, keys(1000)), w.each(takes(work)), options{Concurrency: 64})
		w.awaitHandled(1)
		require.Less(t, w.awaitHandled(events), events*work/64*105/100)
	})
}

// One key has failed for a long time. The next owner does not read all that the others have handled meanwhile.
func TestRead_SeeksPastProcessedEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(4, seqset.Range{From: 6, To: 99_997})
		var read atomic.Int64
		w.start(backlog(100_000, func(*event) { read.Add(1) }), w.each(nil), options{})
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 99_999 })
		require.Equal(t, []int64{5, 99_998, 99_999}, w.handled())
		require.Less(t, read.Load(), int64(2000))
		require.Empty(t, w.checkpoint().Ahead)
	})
}

func TestConcurrency_WarnsIfCheckpointCountLimitsCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(0), w.each(nil), options{Concurrency: 8, CheckpointCount: 8})
		require.Empty(t, w.logged("calls will be fewer"))

		w.start(backlog(0), w.each(nil), options{Concurrency: 8, CheckpointCount: 7})
		require.Len(t, w.logged("calls will be fewer"), 1)
	})
}
