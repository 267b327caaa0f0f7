package consumer_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
)

// shipping returns the function of a Loop that records each event, and passes it to respond 200 ms later.
func (w *world) shipping(respond func(received)) func(context.Context, *receiver) error {
	return func(ctx context.Context, r *receiver) error {
		for {
			events, err := r.Receive(ctx, 100)
			if err != nil {
				return err
			}

			for _, e := range events {
				_ = w.record(ctx, []event{e.Event})
				time.AfterFunc(200*time.Millisecond, func() { respond(e) })
			}
		}
	}
}

func TestAckWait_NamesOldestEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, _ := w.startLoop(pages(numbered(10, 20, 21, 40, 50, 60)), options{})
		events := call.receive(5)

		// A queue that moves is healthy, although the last event is not received for minutes.
		for _, e := range events[:3] {
			pass(ackWait - time.Second)
			e.Ack()
		}

		// The acknowledgement of a later event does not start the time anew.
		pass(ackWait - time.Second)
		events[4].Ack()
		require.NoError(t, call.ctx.Err())

		pass(2 * time.Second)
		require.ErrorIs(t, context.Cause(call.ctx), balancer.ErrStalled)
		w.requireBlamed(40, "not acknowledged within the Loop's ackWait of 2m0s")
	})
}

func TestAckWait_NamesEventThatIsNotReceived(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		// Other partitions have filled the program's queue.
		_, call, _ := w.startLoop(backlog(100), options{})
		ack(call.receive(10)...)

		pass(ackWait + time.Second)
		w.requireBlamed(10, "not received")
	})
}

func TestAckWait_NothingIsSlowBefore(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		o := options{StallLimit: time.Second}
		_, call, _ := w.startLoop(backlog(100), o)
		ack(call.receive(1)...)

		// A warehouse is busy for long, and then filters out all events but one, which waits for the next insert.
		pass(ackWait - time.Second)
		events := call.receive(99)
		ack(events[1:]...)

		pass(ackWait - time.Second)
		require.Zero(t, w.report())

		// After that, the partition is idle.
		events[0].Ack()
		pass(2 * ackWait)
		require.NoError(t, call.ctx.Err())
		require.Empty(t, w.logged("half of the drain timeout"))
	})
}

func TestAckWait_LimitsCostOfLostAcknowledgement(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Ten events arrive each second, and one acknowledgement is lost.
		var isLost atomic.Bool
		s, _ := steady(100 * time.Millisecond)
		p := w.start(s, consumer.Loop(5*time.Second, w.shipping(func(e received) {
			if e.Value != 7 || isLost.Swap(true) {
				e.Ack()
			}
		})), options{})

		// That repeats 5 s of events, and a later deploy repeats none.
		pass(time.Minute)
		require.Zero(t, w.report())
		require.NoError(t, p.stop())

		last := slices.Max(w.handled())
		require.Equal(t, last, w.checkpoint().SequenceNumber)
		require.InDelta(t, 50, len(w.handled())-int(last+1), 2)
	})
}

func TestAckWait_ShowsOutageUntilSuccess(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		// The program retries its destination in silence, and its queue has room.
		var isUp atomic.Bool
		w.start(backlog(10), consumer.Loop(ackWait, w.shipping(func(e received) {
			if isUp.Load() {
				e.Ack()
			}
		})), options{})

		// Each run lasts for minutes without an error, which is no recovery.
		pass(ackWait)
		for range 30 {
			pass(10 * time.Second)
			w.requireBlamed(0, "not acknowledged")
		}

		isUp.Store(true)
		w.await("the report ends", func() bool { return w.report().Count == 0 })
		w.requireCheckpoint(9)
	})
}

func TestLoop_FailsUntilItHasNothingToDo(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The program flushes once a minute, which always fails.
		s := newTopic("g", 0, 99)
		w.start(s, consumer.Loop(time.Hour, func(ctx context.Context, r *receiver) error {
			if _, err := r.Receive(ctx, 100); err != nil {
				return err
			}

			pass(61 * time.Second)
			return errBroken
		}), options{})

		pass(3 * time.Minute)
		for range 30 {
			pass(10 * time.Second)
			require.Equal(t, "broken", w.report().Error)
		}

		// Its events expire.
		s.set("g", 100, 99)
		w.await("the report ends", func() bool { return w.report().Count == 0 })
	})
}

func TestLoop_FailureThatIsJoinedWithStopIsLogged(t *testing.T) {
	t.Parallel()

	for _, stop := range []error{consumer.ErrClosed, context.Canceled, balancer.ErrDraining} {
		subtest(t, stop.Error(), func(t *testing.T, w *world) {
			p, call, _ := w.startLoop(backlog(10), options{})
			call.receive(10)

			// The last flush fails, so waiting for its acknowledgements would only use up the drain timeout.
			p.cancel()
			<-call.Draining()
			call.result <- errors.Join(stop, errBroken)

			require.NoError(t, p.stop())
			require.Contains(t, w.logged("handler failed while draining")[0].ContextMap()["error"], "broken")
		})
	}
}

func TestAckWait_RecoveryOfReaderEndsNoFailure(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		w.start(backlog(10, flakyAt(5)), consumer.Loop(time.Minute, w.shipping(func(received) {})), options{})

		pass(90 * time.Second)
		w.requireBlamed(0, "not acknowledged")
	})
}
