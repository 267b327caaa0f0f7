package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// outage is the time until which a member's dependency is down.
type outage struct{ ends time.Time }

func outageOf(d time.Duration) outage { return outage{ends: time.Now().Add(d)} }

func (o outage) err() error {
	if time.Now().Before(o.ends) {
		return errBroken
	}

	return nil
}

// options has a check that notices the outage, and skips an event after its first attempt.
func (o outage) options() options {
	return options{SkipAfter: 1, Check: func(context.Context) error { return o.err() }}
}

// requireNoSkips waits until the first 20 events are covered, which must all be handled.
func (w *world) requireNoSkips() {
	w.t.Helper()

	w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 19 })
	require.Empty(w.t, w.skipped())
}

func TestUnhealthy_EachSkipsNothing(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		down := outageOf(time.Minute)
		w.start(backlog(20), w.each(func(int64) error { return down.err() }), down.options())

		w.requireNoSkips()
	})
}

func TestUnhealthy_BatchSkipsNothing(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		down := outageOf(time.Minute)
		handler := consumer.Batch(4, 0, func(context.Context, []event) error { return down.err() })
		w.start(backlog(20), handler, down.options())

		w.requireNoSkips()
	})
}

func TestUnhealthy_LedgerSkipsNothing(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		down, db := outageOf(time.Minute), newDatabase(w)
		db.rejects = func(int64) bool { return down.err() != nil }
		w.start(backlog(20), db.handler(), down.options())

		w.requireNoSkips()
	})
}

// The schema registry is down.
func TestUnhealthy_UndecodableEventIsNotSkipped(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		down := outageOf(time.Minute)
		w.start(backlog(20, func(e *event) { e.Err = down.err() }), w.each(nil), down.options())

		w.requireNoSkips()
	})
}

// A call on a lost network mount ignores its deadline.
func TestUnhealthy_HungCallUsesNoAttempt(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		down := outageOf(30 * time.Second)
		o := down.options()
		o.StallLimit = 3 * time.Second

		w.start(backlog(20), w.each(func(int64) error {
			pass(time.Until(down.ends))
			return nil
		}), o)

		w.requireNoSkips()
	})
}

// The check is wrong. Event 2 is rejected, and event 5 keeps failing.
func TestUnhealthy_WrongCheckOnlyDelaysSkip(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		work := func(n int64) error {
			if n == 2 {
				return tenure.Permanent(errBroken)
			}

			return failsAt(errBroken, 5)(n)
		}
		w.start(backlog(20), w.each(work), outageOf(24*time.Hour).options())

		pass(9*time.Minute + 50*time.Second)
		require.Equal(t, upTo(5, 2), w.handled())
		require.Equal(t, []int64{2}, w.skipped())

		// After ten minutes, the next retry counts.
		pass(90 * time.Second)
		require.Equal(t, upTo(20, 2, 5), w.handled())
		require.Len(t, w.logged("errors use attempts again"), 1)
	})
}

// The first check fails, and the seventh that passes is 70 s later.
func TestUnhealthy_ErrorsCountAfterRecovery(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(20), w.each(failsAt(errBroken, 5)), outageOf(time.Second).options())

		pass(time.Minute)
		require.Empty(t, w.skipped())

		pass(90 * time.Second)
		require.Equal(t, []int64{5}, w.skipped())
	})
}
