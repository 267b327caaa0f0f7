package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
)

// A drain lets the current call finish, and starts no further one. So a planned move is quick even with a backlog, and
// repeats no event (G5).
func TestDrain_WaitsForOneCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Each event takes 200 ms, so the backlog lasts for 100 s, which is longer than all four rollouts.
		const events = 500
		send := consumer.Each(func(ctx context.Context, e event) error {
			pass(200 * time.Millisecond)
			//nolint:testifylint // require must not be called outside the test's goroutine.
			assert.NoError(t, ctx.Err(), "the call was interrupted")
			return w.record(ctx, []event{e})
		})
		owner := w.start(backlog(events), send, options{})

		for range 4 {
			// After the owner has worked for a while, a rollout starts its successor.
			pass(20 * time.Second)
			successor := w.start(backlog(events), send, options{})

			// The owner is stopped in the middle of a call, and leaves within a second.
			pass(2123 * time.Millisecond)
			began := time.Now()
			require.NoError(t, owner.stop())
			require.Less(t, time.Since(began), time.Second)

			owner = successor
		}

		w.awaitHandled(events)
		require.Equal(t, upTo(events), w.handled())
	})
}

// A drain leaves the events of an incomplete batch to the next owner. It neither waits for more, nor calls the handler
// with fewer.
func TestDrain_DoesNotWaitForBatchToFill(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A batch collects 125 events in 5 s.
		write := consumer.Batch(10_000, 5*time.Second, func(ctx context.Context, events []event) error {
			assert.InDelta(t, 125, len(events), 1)
			return w.record(ctx, events)
		})
		owner := w.start(oneEventEvery40ms(), write, options{})
		w.awaitHandled(240)

		// The owner is stopped while its third batch would still wait for 3 s.
		pass(2 * time.Second)
		began := time.Now()
		require.NoError(t, owner.stop())
		require.Less(t, time.Since(began), time.Second)

		// The checkpoint covers only the handled events, so the next owner gets those of the third batch.
		require.Equal(t, upTo(w.checkpoint().SequenceNumber+1), w.handled())
		w.start(oneEventEvery40ms(), write, options{})
		w.awaitHandled(370)
		require.Equal(t, upTo(int64(len(w.handled()))), w.handled())
	})
}

// A call that takes more than half of the drain timeout is logged while it runs, even if there is no drain. The
// operator should learn of it before a rollout repeats events.
func TestDrain_LogsCallThatRisksTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const warning = "half of the drain timeout"
		durations := []time.Duration{12 * time.Second, time.Minute, time.Second}
		w.start(backlog(3), w.each(func(n int64) error {
			pass(durations[n])
			return nil
		}), options{})

		// The drain timeout is 25 s, so the first call is just fast enough.
		w.awaitHandled(1)
		require.Empty(t, w.logged(warning))

		// The second call is logged before it returns.
		pass(13 * time.Second)
		require.Len(t, w.logged(warning), 1)

		// It is logged again after 25 and 50 s, and the third call is not.
		w.awaitHandled(3)
		warnings := w.logged(warning)
		require.Len(t, warnings, 3)

		// The warning names the event and the remedy.
		fields := warnings[0].ContextMap()
		require.EqualValues(t, 1, fields["sequence_number"])
		require.Contains(t, fields["remedy"], "Options.DrainTimeout")
	})
}

// A call that the drain timeout interrupts does not count, although it returns nil: its work may be half done. The
// calls before it do count, even if it hangs.
func TestDrain_TimeoutKeepsEarlierWork(t *testing.T) {
	t.Parallel()

	for name, returnsAfter := range map[string]time.Duration{"it returns": 0, "it hangs": time.Minute} {
		subtest(t, name, func(t *testing.T, w *world) {
			// The call for event 7 runs until it is interrupted. No periodic checkpoint is due during the test.
			blocksAtSeven := consumer.Each(func(ctx context.Context, e event) error {
				if e.Value == 7 {
					<-ctx.Done()
					//nolint:testifylint // require must not be called outside the test's goroutine.
					assert.ErrorIs(t, context.Cause(ctx), balancer.ErrDrainTimeout)
					pass(returnsAfter)
				}
				return nil
			})
			owner := w.start(backlog(50), blocksAtSeven,
				options{DrainTimeout: time.Second, CheckpointInterval: time.Hour})
			pass(3 * time.Second)

			// The owner is stopped, and its drain times out. Eventually the call returns nil.
			_ = owner.stop()
			pass(2 * time.Minute)

			// The next owner will begin with event 7, and the log warns of that.
			require.EqualValues(t, 6, w.checkpoint().SequenceNumber)
			require.Len(t, w.logged("events will repeat"), 1)
		})
	}
}
