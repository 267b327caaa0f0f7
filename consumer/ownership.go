package consumer

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/internal/admission"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
)

// ownership is one run of the member's handler. It has one delivery, or one after the other if a ledger changes.
type ownership[T any] struct {
	// Dependencies, which never change.
	consumer  *Consumer
	stream    Stream[T]
	handler   Handler[T]
	partition *Partition
	run       *driver.Run
	log       *zap.Logger
	receiver  *Receiver[T] // nil unless the handler is a [Loop]

	owned    context.Context // for calls of the handler; a drain does not cancel it
	stopping context.Context // canceled with owned, by a drain, and when a Loop's function or delivery returns

	// reported is the last report to the member, without its error. It is used while the origin is chosen, and then only
	// by the loop of the current delivery.
	reported driver.FailureReport

	// pausing is a mutex, which is held while the partition is being paused. It guards pausedFor.
	pausing   chan struct{}
	pausedFor error // why this run has paused the partition, or nil
}

// own is the member's handler. It delivers the events after the checkpoint that the claim has read.
func own[T any](ctx context.Context, c *Consumer, stream Stream[T], handler Handler[T], run *driver.Run) error {
	stored, err := run.Start()
	if err != nil {
		return err
	}

	// If a call hangs, we may never return. The partition is then taken away, and the others get its share of BufferBytes.
	c.owning.Add(1)
	giveUpShare := sync.OnceFunc(func() { c.owning.Add(-1) })
	defer giveUpShare()
	defer context.AfterFunc(run.Owned, giveUpShare)()

	log := run.Log.With(zap.String("partition", run.ID))
	o := &ownership[T]{
		consumer: c,
		stream:   stream,
		handler:  handler,
		partition: &Partition{
			Group:        c.source.Group,
			ID:           run.ID,
			FencingToken: run.FencingToken,
			consumer:     c,
			run:          run,
			log:          log,
			wantsBatches: handler.loop != nil || (handler.size > 1 && handler.wait == 0),
		},
		run:      run,
		log:      log,
		owned:    run.Owned,
		stopping: ctx,
		pausing:  make(chan struct{}, 1),
	}

	switch {
	case handler.loop != nil:
		err = o.runLoop(stored)
	case handler.openLedger != nil:
		err = o.intoLedgers(stored)
	default:
		err = o.deliver(stored, stored)
	}

	return o.awaitPause(ctx, err)
}

// deliver delivers the events after start to a handler without a ledger. start is the stored checkpoint, unless the
// handler has chosen another.
func (o *ownership[T]) deliver(stored, start driver.Progress) error {
	d, err := o.prepare(stored, start)
	if d == nil {
		return err
	}

	return d.deliver(o.handler.handle)
}

// prepare chooses the origin, and returns a delivery that starts there. It returns neither that nor an error if the
// partition drains.
func (o *ownership[T]) prepare(stored, start driver.Progress) (*delivery[T], error) {
	from, err := o.chooseOrigin(start)

	switch {
	case err != nil:
		o.pauseIfNeeded(err)
	case start != stored:
		from.progress.State.Ahead, err = o.listSkipsAfter(from.progress.Position, stored)
	case from.isLatest:
		// If the run ended before its first checkpoint, for example because its ledger is down, the next one would resolve
		// "latest" to a later event, and those in between would be lost.
		stored = from.progress
		unlessPaused := o.run.Records.UnlessPaused(o.partition.Group, o.partition.ID)
		err = o.run.Store(func() driver.Progress { return from.progress }, unlessPaused)
	}

	if o.stopping.Err() != nil {
		return nil, nil //nolint:nilerr,nilnil // The partition drains.
	}

	if err != nil {
		return nil, err
	}

	return o.newDelivery(stored, from), nil
}

// report passes a report to the member, unless it has that already.
func (o *ownership[T]) report(failure driver.FailureReport) {
	// Comparing two errors panics if their type is not comparable. We can do without, because each new error also
	// changes the number of failures.
	withoutErr := failure
	withoutErr.Err = nil
	if withoutErr != o.reported {
		o.reported = withoutErr
		o.run.Report(failure)
	}
}

var (
	errPanic  = errors.New("panic")
	errGoexit = errors.New("a callback called runtime.Goexit")
)

// protect calls user code, and converts a panic to an error.
func protect(f func() error) (err error) {
	defer func() {
		if panicked := recover(); panicked != nil {
			err = fmt.Errorf("%w: %v\n%s", errPanic, panicked, debug.Stack())
		}
	}()

	return f()
}

// invoke calls a method of a ledger under the same rules as a handler call.
func (o *ownership[T]) invoke(what string, f func() error) error {
	var turn admission.Turn
	defer turn.End()

	// A drain ends the wait, but the method is still called.
	turn.Wait(o.stopping)

	// Err reads the trust clock, so no user code starts after the lease may have expired.
	if o.owned.Err() != nil {
		return fmt.Errorf("%s: %w", what, context.Cause(o.owned))
	}

	return o.timed(what, f)
}

// timed calls a method of a ledger, or waits for a [Loop] to begin. It reports if it is slow, and aborts the run if it
// stalls. Handler calls are too frequent for that, and use [delivery.observe] and [delivery.callHandler] instead.
func (o *ownership[T]) timed(what string, f func() error) error {
	if limit := stall.LedgerLimit(o.consumer.options.StallLimit); limit > 0 {
		timer := time.AfterFunc(limit, func() { o.run.Abort(fmt.Errorf("%s: %w", what, balancer.ErrStalled)) })
		defer timer.Stop()
	}

	stopTiming := o.run.Time(driver.Timed{Purpose: what, Began: time.Now()})
	defer stopTiming()

	err := protect(f)

	// A method whose context is canceled may return nil with its work half done. So an interrupted call has failed,
	// whatever it returns.
	if o.owned.Err() != nil {
		err = context.Cause(o.owned)
	}

	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}

	return nil
}

// closeLedger closes a ledger, and logs its error.
func (o *ownership[T]) closeLedger(ledger driver.EventLedger[Event[T]]) {
	const what = "close the ledger"

	// The ownership has often ended by now, and timed would then return the cause of that instead of the error of Close.
	var err error
	_ = o.timed(what, func() error {
		err = protect(ledger.Close)
		return nil
	})

	if err != nil {
		o.log.Warn("closing failed", zap.String("call", what), zap.Error(err))
	}
}
