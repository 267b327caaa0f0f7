package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
)

// stopDuringCall runs a process until the call for event 5 has begun, and then stops it. That call ends with last.
func (w *world) stopDuringCall(o options, last func() error) {
	w.t.Helper()

	begun := make(chan struct{})
	stopped := make(chan struct{})
	p := w.start(backlog(20), w.each(func(n int64) error {
		if n != 5 {
			return nil
		}

		close(begun)
		<-stopped

		return last()
	}), o)

	<-begun
	p.cancel()
	close(stopped)
	<-p.ended
}

// The destination's proxy stops together with the process.
func TestShutdown_FailedCallSkipsNothing(t *testing.T) {
	t.Parallel()

	for name, err := range map[string]error{"unmarked": errBroken, "permanent": errRejected} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.stopDuringCall(options{SkipAfter: 1}, func() error { return err })
			require.EqualValues(t, 4, w.checkpoint().SequenceNumber)

			w.start(backlog(20), w.each(nil), options{SkipAfter: 1})
			w.requireNoSkips()
		})
	}
}

// The destination stops responding, and the call ignores its deadline.
func TestShutdown_HungCallUsesNoAttempt(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		o := options{SkipAfter: 1, StallLimit: 3 * time.Second}
		w.stopDuringCall(o, func() error {
			pass(10 * time.Second)
			return nil
		})

		w.start(backlog(20), w.each(nil), o)
		w.requireNoSkips()
	})
}

func TestShutdown_NextOwnerSkipsBadEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.stopDuringCall(options{}, func() error { return errRejected })

		w.start(backlog(20), w.each(failsAt(errRejected, 5)), options{})
		w.requireCheckpoint(19)
		require.Equal(t, []int64{5}, w.skipped())
	})
}

func TestShutdown_NackSkipsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Five events are through when the shutdown begins, and the destination rejects the sixth.
		h, calls := w.loop()
		h = h.OnSkip(func(context.Context, event, error) error {
			t.Error("a good event has become a dead letter")
			return nil
		})

		p := w.start(backlog(20), h, options{})
		call := <-calls
		events := call.receive(6)
		for _, e := range events[:5] {
			e.Ack()
		}

		p.cancel()
		events[5].Nack(errRejected)
		require.NoError(t, p.stop())
		require.EqualValues(t, 4, w.checkpoint().SequenceNumber)

		// The next owner delivers it.
		w.start(backlog(20), consumer.Loop(ackWait, w.shipping(received.Ack)), options{})
		w.requireNoSkips()
		require.Contains(t, w.handled(), int64(5))
	})
}
