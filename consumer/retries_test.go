package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// countFailures returns a function for [world.each] that fails at one event, and counts these calls.
func countFailures(calls *atomic.Int64, err error, bad int64) func(int64) error {
	return func(n int64) error {
		if n != bad {
			return nil
		}

		calls.Add(1)
		return err
	}
}

// Event 2 always fails, and five processes own the partition in turn.
func TestRetries_OutlastProcesses(t *testing.T) {
	t.Parallel()
	hour := tenure.RetryAfter(time.Hour, errBroken)

	for name, test := range map[string]struct {
		err     error
		crashes bool
		calls   int64
		skipped []int64
	}{
		"SkipAfter, deploys":  {errBroken, false, 6, []int64{2}},
		"SkipAfter, crashes":  {errBroken, true, 6, []int64{2}},
		"RetryAfter, deploys": {hour, false, 1, nil},
		"RetryAfter, crashes": {hour, true, 1, nil},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			// The first failure writes a checkpoint in any case, so it must not be the one that counts.
			var hasFailed atomic.Bool
			var calls atomic.Int64
			h := w.each(func(n int64) error {
				if n == 2 && !hasFailed.Swap(true) {
					return tenure.Transient(errBroken)
				}
				return countFailures(&calls, test.err, 2)(n)
			})

			for range 5 {
				p := w.start(backlog(5), h, options{SkipAfter: 6})
				pass(14 * time.Second)
				if test.crashes {
					p.crash()
					pass(time.Minute)
				} else {
					require.NoError(t, p.stop())
				}
			}

			require.Equal(t, test.calls, calls.Load())
			require.Equal(t, test.skipped, w.skipped())
		})
	}
}

// A member stops after five failures, and the next member continues the count.
func TestRetries_ContinueOnNextMember(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var calls [2]atomic.Int64
		first := w.start(backlog(1), w.each(countFailures(&calls[0], errBroken, 0)), options{SkipAfter: 8})
		w.await("the event has failed", func() bool { return calls[0].Load() > 0 })
		w.start(backlog(1), w.each(countFailures(&calls[1], errBroken, 0)), options{SkipAfter: 8})

		w.await("it has failed five times", func() bool { return calls[0].Load() == 5 })
		require.NoError(t, first.stop())
		pass(5 * time.Minute)

		require.Equal(t, []int64{5, 3}, []int64{calls[0].Load(), calls[1].Load()})
		require.Equal(t, []int64{0}, w.skipped())
	})
}

// The new owner shows the delay, but it has not failed itself, so a deployment can continue.
func TestRetries_InheritedDelayIsPublished(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		due := time.Now().Add(10 * time.Minute)
		first := w.start(backlog(2), w.each(failsAt(tenure.RetryAfter(10*time.Minute, errBroken), 0)), options{})
		pass(10 * time.Second)
		require.NoError(t, first.stop())

		second := w.start(backlog(2), w.each(nil), options{})
		pass(time.Minute)
		failure := w.snapshot(w.operator()).Failures["0"]
		require.Equal(t, new(int64(0)), failure.SequenceNumber)
		require.WithinDuration(t, due, failure.RetryAt, 5*time.Second)
		require.Zero(t, failure.Count)
		require.NoError(t, second.Ready())

		w.awaitHandled(2)
		require.WithinRange(t, time.Now(), due, due.Add(15*time.Second))
		pass(10 * time.Second)
		require.Empty(t, w.snapshot(w.operator()).Failures)
		require.Empty(t, w.checkpoint().Retries)
	})
}

func TestRetries_AreClearedByReset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var calls atomic.Int64
		w.start(backlog(5), w.each(countFailures(&calls, tenure.RetryAfter(time.Hour, errBroken), 2)), options{})
		pass(10 * time.Second)
		require.Contains(t, w.checkpoint().Retries, "2,due=")

		w.rewrite(1)
		pass(time.Minute)
		require.EqualValues(t, 2, calls.Load())
	})
}

// The new stream has another event with the same number.
func TestRetries_DoNotApplyToRecreatedStream(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start(newTopic("a", 0, 0), w.each(failsAt(tenure.RetryAfter(time.Hour, errBroken), 0)), options{})
		pass(10 * time.Second)
		require.NoError(t, first.stop())
		require.NotEmpty(t, w.checkpoint().Retries)

		w.start(newTopic("b", 0, 0), w.each(nil), options{})
		require.Less(t, w.awaitHandled(1), 10*time.Second)
	})
}

func TestRetries_CauseNoWritesUnlessTheyMatter(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err       error
		skipAfter int
	}{"Transient": {tenure.Transient(errBroken), 100}, "no SkipAfter": {errBroken, 0}} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.start(backlog(5), w.each(failsAt(test.err, 2)), options{SkipAfter: test.skipAfter})
			pass(10 * time.Second)
			before := w.Value(keyOf("checkpoint", "0"))

			pass(3 * time.Minute)
			require.Equal(t, before, w.Value(keyOf("checkpoint", "0")))
		})
	}
}

// Storing an attempt must not tell the member that work has succeeded.
func TestRetries_AreNoProgress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(5), w.each(alwaysFails), options{SkipAfter: 100})
		pass(time.Minute)

		require.Contains(t, w.checkpoint().Retries, "0,attempts=")
		require.Error(t, p.Ready())
	})
}

// The call ignores its context, and returns nil after the stall limit.
func TestRetries_CountStalledCallThatSucceeds(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		h := consumer.Each(func(ctx context.Context, e event) error {
			if e.Value == 5 {
				pass(4 * time.Second)
				return nil
			}
			return w.record(ctx, []event{e})
		})
		o := options{SkipAfter: 2, StallLimit: 3 * time.Second}
		w.start(backlog(10), h, o)
		pass(2 * time.Minute)

		require.Equal(t, []int64{5}, w.skipped())
		require.Equal(t, upTo(10, 5), w.handled())
	})
}

// The database is restored while event 6 waits. The lost events are applied again, and event 6 still waits.
func TestRetries_SurviveRewind(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()

		var calls atomic.Int64
		h := consumer.WithLedger(1, 0, func(context.Context, *consumer.Partition) (driver.EventLedger[event], error) {
			db.change(func() { db.open++ })
			return &delaying{&ledger{database: db}, countFailures(&calls, tenure.RetryAfter(time.Hour, errBroken), 6)}, nil
		})
		w.start(backlog(10), h, options{})
		pass(20 * time.Second)

		restore()
		pass(time.Minute)
		require.NotEmpty(t, w.logged("rewinding"))
		require.Equal(t, upTo(6), db.effects())
		require.EqualValues(t, 1, calls.Load())
	})
}

// delaying is a ledger that first passes each call to a function that may fail.
type delaying struct {
	*ledger

	check func(n int64) error
}

func (l *delaying) Apply(ctx context.Context, events []event) error {
	if err := l.check(events[0].Value); err != nil {
		return err
	}

	return l.ledger.Apply(ctx, events)
}
