package consumer_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
)

// archive flushes every eleven minutes, and rejects one of so many events when it arrives.
func (w *world) archive(rejectsOneIn int64) handler {
	return consumer.Loop(12*time.Minute, flushing(11*time.Minute, func(e received) {
		_ = w.record(w.ctx, []event{e.Event})
		if e.Value%rejectsOneIn == rejectsOneIn-1 {
			e.Nack(errRejected)
		}
	}, func() {}))
}

func TestNack_KeepsNoRejectedEvents(t *testing.T) { //nolint:paralleltest // It measures the heap.
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	simulateAlone(t, func(t *testing.T, w *world) {
		// The key stands in for a body of 50 KiB.
		s, _ := steady(20*time.Millisecond, func(e *event) { e.Key = strings.Repeat("x", 50<<10) })
		before := testkit.RetainedHeap()

		w.start(s, w.archive(10).OnSkip(deadLetterIn(10*time.Millisecond)), options{BufferBytes: 4 << 20})
		pass(10 * time.Minute)

		require.Less(t, testkit.RetainedHeap(), before+8<<20)
	})
}

func TestNack_StopAfterManyRejectionsRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s, _ := steady(20 * time.Millisecond)
		p := w.start(s, w.archive(50).OnSkip(deadLetterIn(100*time.Millisecond)), options{})
		pass(9 * time.Minute)

		require.NoError(t, p.stop())
		require.Equal(t, slices.Max(w.handled()), w.checkpoint().SequenceNumber)
	})
}

func TestNack_SkipsDoNotHideUnacknowledgedEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(1000), consumer.Loop(3*time.Minute, w.shipping(func(e received) {
			if e.Value%50 == 49 {
				e.Nack(errRejected)
			}
		})), options{})

		pass(30 * time.Minute)
		w.requireBlamed(0, "not acknowledged")
		require.Error(t, p.Ready())
	})
}

func TestNack_BadReleasePassesOnlyTenEvents(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	for _, order := range orders {
		subtest(t, order, func(t *testing.T, w *world) {
			// The release rejects all events but each 500th, with 200 in flight. It is deployed three times.
			s := newTopic("g", 0, 9999)
			ranks := w.inOrder(order, 200)
			bad := consumer.Loop(time.Minute, requesting(200, func(i int, e received) {
				pass(time.Duration(ranks[i]) * 20 * time.Millisecond)
				rejecting(errRejected, func(n int64) bool { return n%500 != 30 })(e)
			}))

			for range 3 {
				p := w.start(s, bad, options{})
				pass(10 * time.Minute)
				_ = p.stop() // Its requests may outlast the stop timeout.
			}

			require.EqualValues(t, 9, w.checkpoint().SequenceNumber)

			// The fixed release gets all others, even those that were skipped early, and their records are deleted.
			w.start(s, consumer.Loop(time.Minute, w.inserting(failsAt(nil))), options{})
			w.requireCheckpoint(9999)
			require.Equal(t, upTo(10), w.skipped())
			require.Equal(t, between(10, 9999), w.handled())
		})
	}
}

// Random events with sparse numbers are rejected, in any order. The partition stops exactly at the fourth one in a row.
func TestNack_CountsSeriesInAnyOrder(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	const events, maxSkips = 60, 3

	for trial := range 30 {
		subtest(t, strconv.Itoa(trial), func(t *testing.T, w *world) {
			stride := int64(1 + trial%3)
			kinds := make([]byte, events)
			for n := range kinds {
				kinds[n] = "xx..."[w.random.IntN(5)]
			}

			ranks := w.random.Perm(events)
			p := w.start(sparseBacklog(events, stride), consumer.Loop(time.Minute, w.shipping(func(e received) {
				time.AfterFunc(time.Duration(ranks[e.Value])*50*time.Millisecond, func() {
					rejecting(errRejected, func(n int64) bool { return kinds[n] == 'x' })(e)
				})
			})), options{MaxConsecutiveSkips: maxSkips})
			pass(5 * time.Minute)

			passed := int64(events)
			if series := strings.Index(string(kinds), "xxxx"); series >= 0 {
				passed = int64(series + maxSkips)
			}

			require.Equal(t, (passed-1)*stride, w.checkpoint().SequenceNumber, "%s", kinds)
			p.requireOutcomes(t, map[string]float64{"succeeded": float64(strings.Count(string(kinds[:passed]), "."))})

			skipped := w.skipped()
			for n := range passed {
				require.Equal(t, kinds[n] == 'x', slices.Contains(skipped, n*stride), "the record of %d in %s", n, kinds)
			}
		})
	}
}

// sparseBacklog returns a stream whose sequence numbers are multiples of stride.
func sparseBacklog(events, stride int64) consumer.Stream[int64] {
	return consumer.Poll(onePartition(), time.Minute, func(_ context.Context, _ string, at tenure.Position) (page, error) {
		var p page
		for n := (at.SequenceNumber() + stride) / stride; n < events && len(p.Events) < 1000; n++ {
			p.Events = append(p.Events, event{Value: n, Position: tenure.At(n * stride)})
		}

		return p, nil
	})
}

// A program saves a snapshot every five minutes, and is repaired after half an hour.
func TestStartAfter_SnapshotsOnTimerLoseNoRejectedEvents(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	for name, judge := range map[string]func(int64) error{
		"an ordinary error": failsAt(errBroken, 150),
		"fifty in a row":    failsAt(errRejected, between(150, 199)...),
		"scattered":         failsAt(errRejected, 5, 150, 151, 700),
		"a bad release":     failsAt(errRejected, slices.DeleteFunc(upTo(1000), func(n int64) bool { return n%100 == 0 })...),
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			repairedAt := time.Now().Add(30 * time.Minute)
			savedAt := int64(-1)

			w.start(newTopic("g", 0, 999), consumer.Loop(6*time.Minute, func(ctx context.Context, r *receiver) error {
				var unsaved []event
				at := savedAt

				apply := func(e received) {
					at = e.Value
					if err := judge(at); err != nil && time.Now().Before(repairedAt) {
						e.Nack(err)
					} else {
						unsaved = append(unsaved, e.Event)
					}
				}

				save := func() {
					_ = w.record(ctx, unsaved)
					unsaved = nil
					savedAt = at
				}

				return errors.Join(r.StartAfter(tenure.At(at)), flushing(5*time.Minute, apply, save)(ctx, r))
			}).OnSkip(deadLetterIn(10*time.Millisecond)), options{})

			// Each event is either in the snapshot, or has a record.
			pass(time.Hour)
			require.Equal(t, upTo(1000), slices.Sorted(slices.Values(append(w.skipped(), w.handled()...))))
		})
	}
}

func TestNack_DelayIsKeptIfPendingSkipsFail(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	for name, onSkipErr := range map[string]error{"OnSkip fails": errBroken, "they outlast the drain timeout": nil} {
		subtest(t, name, func(t *testing.T, w *world) {
			h, calls := w.loop()
			w.start(backlog(10), h.OnSkip(func(context.Context, event, error) error {
				pass(10 * time.Second)
				return onSkipErr
			}), options{})

			// A response rejects five events for good, and asks for an hour's delay for an earlier one.
			call := <-calls
			events := call.receive(10)
			for _, e := range events[5:] {
				e.Nack(errRejected)
			}

			events[0].Nack(tenure.RetryAfter(time.Hour, errBroken))
			askedAt := time.Now()

			// The skips end the run with another error, which must not replace the delay.
			<-calls
			require.GreaterOrEqual(t, time.Since(askedAt), time.Hour)
		})
	}
}

// A function rejects every tenth of 1,000 events. Their skips take 100 s, which is more than its ackWait.
func TestNack_SkipsCountTowardAckWait(t *testing.T) {
	t.Parallel()

	validate := func(e received) {
		if e.Value%10 == 9 {
			e.Nack(errRejected)
		}
	}

	start := func(w *world, run loopFunc) {
		w.start(backlog(1000), consumer.Loop(time.Minute, run).OnSkip(deadLetterIn(time.Second)), options{})
		pass(5 * time.Minute)
	}

	subtest(t, "a batch never becomes full", func(_ *testing.T, w *world) {
		start(w, func(ctx context.Context, r *receiver) error {
			return inBatchesOf(1, func(events []received) {
				validate(events[0])
				if events[0].Value == 999 {
					r.AckAll()
				}
			})(ctx, r)
		})

		w.requireBlamed(0, "not acknowledged")
	})

	subtest(t, "a timer gets through", func(_ *testing.T, w *world) {
		start(w, flushing(30*time.Second, validate, func() {}))
		w.requireCheckpoint(999)
	})
}
