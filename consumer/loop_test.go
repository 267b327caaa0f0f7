package consumer_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

type (
	receiver = consumer.Receiver[int64]
	received = consumer.Received[int64]
)

// ackWait is that of the handlers which tests play.
const ackWait = 2 * time.Minute

// loopCall is one call of a Loop's function, which the test plays step by step.
type loopCall struct {
	*receiver

	w      *world
	ctx    context.Context
	result chan error
}

// loopCalls are the calls of a Loop's function that have begun.
type loopCalls chan *loopCall

// loop returns a handler whose calls do what the test tells them. They return when their context is canceled.
func (w *world) loop() (handler, loopCalls) {
	calls := make(loopCalls, 10)

	return consumer.Loop(ackWait, func(ctx context.Context, r *receiver) error {
		c := &loopCall{receiver: r, w: w, ctx: ctx, result: make(chan error, 1)}
		calls <- c

		select {
		case err := <-c.result:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}), calls
}

// startLoop starts a consumer with such a handler, and waits for its first call.
func (w *world) startLoop(s consumer.Stream[int64], o options) (*process, *loopCall, loopCalls) {
	h, calls := w.loop()
	p := w.start(s, h, o)

	return p, <-calls, calls
}

// receive returns exactly so many events.
func (c *loopCall) receive(count int) (all []received) {
	c.w.t.Helper()

	all = make([]received, 0, count)
	for len(all) < count {
		events, err := c.Receive(c.ctx, count-len(all))
		require.NoError(c.w.t, err)

		all = append(all, events...)
	}

	return all
}

// receiveWithin calls Receive with a deadline.
func (c *loopCall) receiveWithin(d time.Duration) ([]received, error) {
	ctx, cancel := context.WithTimeout(c.ctx, d)
	defer cancel()

	return c.Receive(ctx, 100)
}

// returnsWhenClosed does what a program does once there are no more events: it returns the error of Receive.
func (c *loopCall) returnsWhenClosed() error {
	c.w.t.Helper()

	<-c.Draining()
	_, err := c.Receive(c.ctx, 1)
	require.ErrorIs(c.w.t, err, consumer.ErrClosed)

	c.result <- err
	return err
}

func ack(events ...received) {
	for _, e := range events {
		e.Ack()
	}
}

func valuesOf(events []received) (values []int64) {
	for _, e := range events {
		values = append(values, e.Value)
	}

	return values
}

// requireCheckpoint checks the checkpoint once the marks are stored.
func (w *world) requireCheckpoint(sequenceNumber int64) {
	w.t.Helper()

	pass(11 * time.Second)
	require.Equal(w.t, sequenceNumber, w.checkpoint().SequenceNumber)
}

func TestLoop_CheckpointStaysBeforeOldestUnacknowledgedEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, _ := w.startLoop(backlog(200), options{})
		events := call.receive(200)
		require.Equal(t, upTo(200), valuesOf(events))

		// The acknowledgements arrive in any order, and some arrive twice.
		order := slices.Concat(w.random.Perm(200), w.random.Perm(200)[:50])
		w.random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })

		isAcked := make([]bool, 201)
		for _, n := range order {
			events[n].Ack()
			isAcked[n] = true

			require.NoError(t, call.Checkpoint())
			require.EqualValues(t, slices.Index(isAcked, false)-1, w.checkpoint().SequenceNumber)
		}
	})
}

func TestLoop_AckAllCoversOnlyReceivedEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, _ := w.startLoop(backlog(100, func(e *event) { e.Position = e.Position.WithOffset("at") }), options{})

		// The buffer has all events, but the handler has taken only ten.
		call.receive(10)
		call.AckAll()
		call.receive(5)

		w.requireCheckpoint(9)
		require.Equal(t, "at", w.checkpoint().Offset)
	})
}

func TestLoop_DrainWaitsForAcknowledgements(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, call, _ := w.startLoop(backlog(100), options{})
		events := call.receive(10)

		// The function returns as soon as the shutdown begins. Its destination still has the events.
		p.cancel()
		require.ErrorContains(t, call.returnsWhenClosed(), "draining")

		// They are acknowledged much later, and the context is valid until then.
		pass(20 * time.Second)
		require.NoError(t, call.ctx.Err())
		slices.Reverse(events)
		ack(events...)

		require.NoError(t, p.stop())
		require.EqualValues(t, 9, w.checkpoint().SequenceNumber)
	})
}

func TestLoop_DrainTimeoutRepeatsFromMissingAcknowledgement(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, call, _ := w.startLoop(backlog(100), options{})
		events := call.receive(10)
		ack(events[:4]...)
		ack(events[5:]...)

		// Event 4 is acknowledged only because its request was canceled.
		context.AfterFunc(call.ctx, events[4].Ack)
		p.cancel()
		_ = call.returnsWhenClosed()

		require.ErrorIs(t, p.stop(), balancer.ErrDrainTimeout)
		require.EqualValues(t, 3, w.checkpoint().SequenceNumber)
		require.Len(t, w.logged("events were not acknowledged"), 1)
	})
}

func TestLoop_IgnoresAcknowledgementsAfterCancellation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The function acknowledges its second event only because the end of ackWait has canceled the request.
		first := make(chan int64, 10)
		h := consumer.Loop(8*time.Second, func(ctx context.Context, r *receiver) error {
			events := (&loopCall{receiver: r, w: w, ctx: ctx}).receive(2)
			first <- events[0].Value
			events[0].Ack()

			<-ctx.Done()
			events[1].Ack()
			return ctx.Err()
		})

		// The mark of the first event is still pending then, and must not cover the second.
		limits := balancer.Options{CheckpointInterval: time.Minute}
		w.start(backlog(100), h, options{Options: limits})

		require.EqualValues(t, 0, <-first)
		require.EqualValues(t, 1, <-first)
	})
}

func TestLoop_DrainTimeoutAppliesAfterReadingHasFailed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The stream fails for good after its first page.
		failing := stream{open: func(context.Context, string, tenure.Position) (reader, error) {
			hasRead := false
			return func(context.Context, int) (page, error) {
				if hasRead {
					return page{}, tenure.Permanent(errBroken)
				}

				hasRead = true
				return page{Events: []event{{Position: tenure.At(0)}}}, nil
			}, nil
		}}

		// The function waits for its destination, and so does not notice that the receiver is closed.
		_, call, calls := w.startLoop(failing, options{})
		call.receive(1)
		<-call.Draining()

		pass(24 * time.Second)
		require.NoError(t, call.ctx.Err())

		// The member does not drain, but the timeout ends the wait all the same.
		pass(2 * time.Second)
		require.ErrorIs(t, context.Cause(call.ctx), balancer.ErrDrainTimeout)
		require.Equal(t, []int64{0}, valuesOf((<-calls).receive(1)))
	})
}

func TestLoop_FailureRestartsWithoutWaiting(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, first, calls := w.startLoop(backlog(100), options{})
		events := first.receive(10)
		ack(events[:3]...)

		// The destination rejects event 3.
		failedAt := time.Now()
		first.result <- errBroken
		second := <-calls
		require.Less(t, time.Since(failedAt), 5*time.Second)

		// The acknowledgements of the earlier call no longer count.
		require.Equal(t, []int64{3, 4}, valuesOf(second.receive(2)))
		ack(events...)
		w.requireCheckpoint(2)
	})
}

func TestLoop_LaterAcknowledgementsDoNotResetBackoff(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Each call fails on its first event, after it has delivered the second.
		p := w.start(backlog(100), consumer.Loop(time.Hour, func(ctx context.Context, r *receiver) error {
			call := &loopCall{receiver: r, w: w, ctx: ctx}
			call.receive(2)[1].Ack()

			return errors.Join(errBroken, w.record(ctx, []event{{}}))
		}), options{})

		pass(5 * time.Minute)
		require.Less(t, len(w.handled()), 20)
		require.Error(t, p.Ready())
	})
}

func TestLoop_ReturningNilEarlyIsFailure(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(100), options{})
		call.receive(1)
		call.result <- nil
		<-calls

		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "before Receive had returned ErrClosed")
	})
}

func TestReceive_DeadlineEndsOnlyThatCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, _ := w.startLoop(backlog(10), options{})
		call.receive(5)

		// A timer that has expired wins against waiting events, or a program with a backlog would never flush.
		_, err := call.receiveWithin(0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, upTo(10)[5:], valuesOf(call.receive(5)))

		// So it does on an idle partition.
		_, err = call.receiveWithin(time.Minute)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestReceive_StreamErrorIsNoDeadline(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		failing := stream{open: func(context.Context, string, tenure.Position) (reader, error) {
			return nil, tenure.Permanent(context.DeadlineExceeded)
		}}
		_, call, _ := w.startLoop(failing, options{})

		_, err := call.Receive(call.ctx, 1)
		require.ErrorIs(t, err, consumer.ErrClosed)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestReceive_HasNoWindow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// An archive holds far more than the buffer or CheckpointCount before it acknowledges anything.
		large := func(e *event) { e.Size = 1 << 20 }
		_, call, _ := w.startLoop(backlog(5000, large), options{CheckpointCount: 1000})
		call.receive(5000)

		// So many events are checkpointed without waiting for the interval.
		call.AckAll()
		took := w.await("the checkpoint is stored", func() bool { return w.checkpoint().SequenceNumber == 4999 })
		require.Less(t, took, 100*time.Millisecond)
	})
}

func TestNack_RestartsPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(100), options{})
		events := call.receive(10)
		ack(events[:3]...)

		// The other events in the program's queue become stale.
		require.NoError(t, events[9].Context().Err())
		rejectedAt := time.Now()
		events[5].Nack(tenure.RetryAfter(time.Minute, errBroken))
		require.Error(t, events[9].Context().Err())

		call = <-calls
		require.GreaterOrEqual(t, time.Since(rejectedAt), time.Minute)
		require.Equal(t, []int64{3}, valuesOf(call.receive(1)))
		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "event 5: ")

		// A stale event no longer affects the partition.
		events[9].Nack(errBroken)
		require.NoError(t, call.ctx.Err())
	})
}

func TestNack_EndsDrain(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, call, _ := w.startLoop(backlog(100), options{})
		events := call.receive(10)

		// The last insert fails after the function has returned.
		p.cancel()
		_ = call.returnsWhenClosed()
		pass(time.Second)
		ack(events[:5]...)

		rejectedAt := time.Now()
		events[5].Nack(errBroken)
		require.NoError(t, p.stop())
		require.Less(t, time.Since(rejectedAt), time.Second)

		require.EqualValues(t, 4, w.checkpoint().SequenceNumber)
		require.Len(t, w.logged("event failed"), 1)
	})
}

func TestLoop_BecomesReadyWithFirstAcknowledgement(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The reader is at the end of the stream, but the destination has not proved that it works.
		p, call, _ := w.startLoop(withBounds(backlog(10), "g", 9), options{})
		events := call.receive(10)
		pass(time.Minute)
		require.Error(t, p.Ready())

		events[0].Ack()
		synctest.Wait()
		require.NoError(t, p.Ready())
	})
}

func TestLoop_IdlePartitionIsReady(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, call, _ := w.startLoop(withBounds(backlog(0), "g", -1), options{})

		_, err := call.receiveWithin(time.Minute)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, p.Ready())
	})
}

func TestLoop_KeepsListOfEarlierOwner(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A version with Concurrency has handled events ahead of its position.
		w.rewrite(1, seqset.Range{From: 3, To: 4}, seqset.Range{From: 7, To: 8})

		_, call, _ := w.startLoop(backlog(10), options{})
		events := call.receive(4)
		require.Equal(t, []int64{2, 5, 6, 9}, valuesOf(events))

		ack(events[:2]...)
		w.requireCheckpoint(5)
		require.Equal(t, []seqset.Range{{From: 7, To: 8}}, w.checkpoint().handledAhead())
	})
}

func TestLoop_SkipDoesNotCoverUnacknowledgedEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		undecodable := func(e *event) {
			if e.Value == 2 {
				e.Err = tenure.Permanent(errBroken)
			}
		}

		// Event 2 is skipped while the handler holds the earlier ones.
		p, call, _ := w.startLoop(backlog(5, undecodable), options{})
		require.Equal(t, upTo(5, 2), valuesOf(call.receive(4)))
		require.Equal(t, []int64{2}, w.skipped())
		w.requireCheckpoint(-1)

		// After a crash, a new version can decode it. The record goes.
		p.crash()
		_, call, _ = w.startLoop(backlog(5), options{})
		require.Equal(t, upTo(5), valuesOf(call.receive(5)))
		require.Empty(t, w.skipped())
	})
}

func TestStartAfter_ReplacesCheckpoint(t *testing.T) {
	t.Parallel()

	cases := map[string]struct {
		snapshot tenure.Position
		first    int64
	}{
		"behind the checkpoint":    {tenure.At(19).WithGeneration("new"), 20},
		"ahead of the checkpoint":  {tenure.At(69), 70},
		"no snapshot":              {tenure.Earliest(), 0},
		"of an earlier generation": {tenure.At(69).WithGeneration("old"), 0},
	}

	for name, c := range cases {
		subtest(t, name, func(t *testing.T, w *world) {
			w.rewrite(49, seqset.Range{From: 70, To: 80})
			_, call, _ := w.startLoop(withBounds(backlog(100), "new", 99), options{})

			require.NoError(t, call.StartAfter(c.snapshot))
			require.Equal(t, tenure.At(c.first).WithGeneration("new"), call.receive(1)[0].Position)
			require.Equal(t, stored{SequenceNumber: c.first - 1, Stream: "new"}, w.checkpoint())
		})
	}
}

func TestStartAfter_UndecodableEventBlocksNoRollout(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		undecodable := func(e *event) {
			if e.Value == 5 {
				e.Err = errBroken
			}
		}

		// The old version has worked, and is now blocked.
		old := w.start(backlog(10, undecodable), w.each(nil), options{})
		w.await("the partition is blocked", func() bool { return len(w.logged("event failed")) >= 3 })
		require.NoError(t, old.stop())

		// Its successor starts at the same event, and has the same excuse as any other handler.
		next, call, _ := w.startLoop(backlog(10, undecodable), options{})
		require.NoError(t, call.StartAfter(tenure.At(4)))

		_, err := call.receiveWithin(10 * time.Second)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, next.Ready())
	})
}

func TestStartAfter_CountsRepeatedSkipsOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		undecodable := func(e *event) {
			if e.Value == 5 || e.Value == 6 {
				e.Err = tenure.Permanent(errBroken)
			}
		}

		// The two events after the snapshot are skipped, which is the limit.
		p, call, _ := w.startLoop(backlog(7, undecodable), options{MaxConsecutiveSkips: 2})
		require.NoError(t, call.StartAfter(tenure.At(4)))
		_, _ = call.receiveWithin(time.Second)
		require.Equal(t, []int64{5, 6}, w.skipped())

		// The next owner starts at the same snapshot, and gets past them too.
		p.crash()
		_, call, _ = w.startLoop(backlog(8, undecodable), options{MaxConsecutiveSkips: 2})
		require.NoError(t, call.StartAfter(tenure.At(4)))

		events, err := call.receiveWithin(time.Second)
		require.NoError(t, err)
		require.Equal(t, []int64{7}, valuesOf(events))
	})
}

func TestStartAfter_PausesIfStreamWasTruncated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, _ := w.startLoop(withBounds(backlog(10), "g", 9), options{})
		require.NoError(t, call.StartAfter(tenure.At(50)))

		_, err := call.Receive(call.ctx, 1)
		require.ErrorIs(t, err, consumer.ErrClosed)
		call.result <- err

		require.Len(t, w.logged("partition paused"), 1)
	})
}

func TestLoop_RejectsMisuse(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		client, _ := w.Client()
		h, _ := w.loop()
		_, err := consumer.New(client, backlog(10), h, &options{Concurrency: 2})
		require.ErrorContains(t, err, "Options.Concurrency")

		_, err = consumer.New(client, backlog(10), consumer.Loop(0, w.shipping(nil)), nil)
		require.ErrorContains(t, err, "handler.ackWait")

		_, call, _ := w.startLoop(backlog(10), options{})
		_, err = call.Receive(call.ctx, 0)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)

		// A position that was lost on its way through JSON is no request to start anywhere.
		require.ErrorIs(t, call.StartAfter(tenure.Position{}), tenure.ErrInvalidArgument)

		call.receive(1)
		require.ErrorIs(t, call.StartAfter(tenure.At(5)), tenure.ErrInvalidArgument)
	})
}
