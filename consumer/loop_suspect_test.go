package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestNack_BlockedLoopRepeatsNoOtherEvents(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	for name, test := range map[string]struct {
		bad             []int64
		nack, onSkipErr error
	}{
		"eleven bad events in a row": {bad: between(100, 110), nack: errRejected},
		"an ordinary error":          {bad: []int64{100}, nack: errBroken},
		"OnSkip fails":               {bad: []int64{100}, nack: errRejected, onSkipErr: errBroken},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var isRepaired atomic.Bool
			h := consumer.Loop(time.Minute, w.inserting(func(n int64) error {
				if isRepaired.Load() {
					return nil
				}

				return failsAt(test.nack, test.bad...)(n)
			}))

			// The first run inserts all good events. No later one gets them.
			w.start(newTopic("g", 0, 9999), h.OnSkip(func(context.Context, event, error) error { return test.onSkipErr }),
				options{})
			pass(30 * time.Minute)

			blocking := test.bad[len(test.bad)-1]
			good := upTo(10_000, test.bad...)
			w.requireBlamed(blocking, "broken")
			require.Equal(t, good, w.handled())

			// After a repair, the partition resumes by itself, and repeats the later events once.
			isRepaired.Store(true)
			pass(time.Minute)
			w.requireCheckpoint(9999)
			require.Equal(t, between(blocking, 9999), w.handled()[len(good):])
		})
	}
}

// The destination accepts 50 of 100 requests, and its refusals arrive before its successes.
func TestNack_GetsPastDestinationThatRefusesHalf(t *testing.T) {
	t.Parallel()

	for _, order := range orders {
		for name, cause := range map[string]error{"delay": tenure.RetryAfter(time.Second, errBroken), "error": errBroken} {
			subtest(t, order+" "+name, func(t *testing.T, w *world) {
				ranks := w.inOrder(order, 100)
				w.start(newTopic("g", 0, 999), consumer.Loop(time.Minute, requesting(100, func(i int, e received) {
					if i >= 50 {
						pass(time.Duration(ranks[i]) * time.Millisecond)
						e.Nack(cause)

						return
					}

					_ = w.record(w.ctx, []event{e.Event})
					pass(200 * time.Millisecond)
					e.Ack()
				})), options{})

				took := w.await("all are delivered", func() bool { return w.checkpoint().SequenceNumber == 999 })
				require.Less(t, took, 20*time.Minute)
				require.LessOrEqual(t, len(w.handled()), 2000)
			})
		}
	}
}

// failingOnceAt50 is a pipeline that fails at event 50, and otherwise passes its events to send.
func failingOnceAt50(send func(received)) handler {
	var hasFailed atomic.Bool

	return consumer.Loop(6*time.Minute, inBatchesOf(1, func(events []received) {
		if e := events[0]; e.Value == 50 && !hasFailed.Swap(true) {
			e.Nack(errBroken)
		} else {
			send(e)
		}
	}))
}

func TestNack_CostsThreeMoreFlushesOnTimer(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		const period = 5 * time.Minute
		began := time.Now()
		w.start(newTopic("g", 0, 999), failingOnceAt50(func(e received) {
			time.AfterFunc(period-time.Since(began)%period, e.Ack)
		}), options{})

		pass(4 * period)
		w.requireCheckpoint(999)
	})
}

func TestNack_CostsOneAckWaitIfOnlyFullBatchesAreFlushed(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		var batch []received
		w.start(newTopic("g", 0, 999), failingOnceAt50(func(e received) {
			if batch = append(batch, e); e.Value%100 == 99 {
				ack(batch...)
				batch = nil
			}
		}), options{})

		pass(6 * time.Minute)
		w.requireCheckpoint(999)
	})
}

func TestNack_IsForgottenOnceCheckpointHasPassed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(100), options{})
		call.receive(10)[5].Nack(tenure.RetryAfter(time.Hour, errBroken))
		pass(time.Minute)

		w.rewrite(49)
		require.Equal(t, between(50, 99), valuesOf((<-calls).receive(50)))
	})
}

func TestNack_IsForgottenOncePartitionIsRecreated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		topic := newTopic("a", 0, 99)
		_, call, calls := w.startLoop(topic, options{})
		events := call.receive(10)

		// Event 5 fails just as the partition is recreated. The new event 5 is another one, so nothing is held back.
		topic.set("b", 0, 99)
		events[5].Nack(errBroken)

		events, err := (<-calls).receiveWithin(time.Minute)
		require.NoError(t, err)
		require.Equal(t, upTo(100), valuesOf(events))
	})
}

// The destination accepts five batches, and then asks for a pause of a second.
func TestLoop_RetryAfterReplacesBackoffAfterProgress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(1e6), consumer.Loop(time.Minute, func(ctx context.Context, r *receiver) error {
			for range 5 {
				if _, err := r.Receive(ctx, 10); err != nil {
					return err
				}

				pass(time.Second)
				r.AckAll()
			}

			return tenure.RetryAfter(time.Second, errBroken)
		}), options{})

		pass(10 * time.Minute)
		require.Greater(t, w.checkpoint().SequenceNumber, int64(4500))
	})
}

func TestStartAfter_SnapshotPastRefusedSkipGetsSingleEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A bad release rejects 100 events. The eleventh skip is refused.
		_, call, calls := w.startLoop(backlog(1000), options{})
		for _, e := range call.receive(100) {
			e.Nack(errRejected)
		}

		// Its snapshot has passed them all. If each run got another 100, it would lose those too.
		for last := int64(99); last < 103; last++ {
			call = <-calls
			require.NoError(t, call.StartAfter(tenure.At(last)))

			events, err := call.Receive(call.ctx, 100)
			require.NoError(t, err)
			require.Equal(t, []int64{last + 1}, valuesOf(events))
			events[0].Nack(errRejected)
		}
	})
}
