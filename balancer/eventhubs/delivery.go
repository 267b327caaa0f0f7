package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/eventhubs/internal/legible"
	"github.com/tenure-go/tenure/balancer/eventhubs/internal/schedule"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// delivery passes the events of a reader to the program's handler and checkpoints those that were handled.
//
// Up to Options.Concurrency goroutines call the handler. run starts them when there is something to do, and they end
// when there is nothing left. Another goroutine writes checkpoints while the handler is busy. With Options.Flush,
// checkpoints are written between calls instead.
type delivery struct {
	*Consumer

	partition *balancer.Partition
	owned     Partition // what the handler and Flush get
	reader    *reader
	buffer    *buffer

	handled, covered atomic.Int64 // events, and how many of them a checkpoint covers
	dueAfter         int          // so many without a checkpoint
	interval         *time.Ticker // until a checkpoint is due, see untilDue
	isDue            atomic.Bool  // the interval has ended during a call, for which the checkpoint must wait

	batches *batchSizer           // protected by the buffer's mutex
	callers atomic.Int32          // goroutines that call the handler
	failed  atomic.Pointer[error] // points to why no more calls may begin, nil if they may

	goroutines sync.WaitGroup
	ended      chan struct{} // signals that a caller has ended
	due        chan struct{} // signals that enough events are handled for the next checkpoint

	reported   atomic.Bool    // the member knows of failing events
	reporting  sync.Mutex     // held while reporting failing events, so that the reports are in order
	lastReport *failureReport // nil before the first one; protected by reporting

	writing *semaphore.Weighted // held while writing a checkpoint
	unsure  atomic.Bool         // a checkpoint by a call has failed
}

func (c *Consumer) newDelivery(p *balancer.Partition, r *reader) *delivery {
	count := c.options.CheckpointCount
	if c.options.Concurrency > 1 {
		count -= count / 4 // so that calls need not wait while the checkpoint is being written
	}
	return &delivery{
		Consumer:  c,
		partition: p,
		owned:     p,
		reader:    r,
		buffer:    r.buffer,
		dueAfter:  count,
		interval:  time.NewTicker(c.options.CheckpointInterval),
		batches:   newBatchSizer(c.options.BatchSize, c.options.callLimit()),
		ended:     make(chan struct{}, 1),
		due:       make(chan struct{}, 1),
		writing:   semaphore.NewWeighted(1),
	}
}

// isSerial reports whether the handler is called for one batch of the partition at a time.
func (d *delivery) isSerial() bool { return d.options.Concurrency == 1 }

// run returns nil when the partition was drained, and otherwise the reason why it ended. It waits for the calls.
func (d *delivery) run(ctx context.Context) error {
	d.partition.SetIdle(true)
	defer d.buffer.close()
	if !d.isSerial() {
		d.reportFailing() // The previous run may have reported some.
	}
	var between <-chan time.Time
	keeping, stop := context.WithCancel(ctx)
	if d.options.Flush != nil { // which must not be called while the handler runs
		between = d.interval.C
	} else {
		d.goroutines.Go(func() { d.writeCheckpoints(keeping) })
	}
	defer d.goroutines.Wait()
	defer stop()
	retry := time.NewTimer(0)
	defer retry.Stop()
	for draining := d.partition.Draining(); ; {
		d.begin(ctx, retry)
		if d.callers.Load() == 0 && (d.failed.Load() != nil || isClosed(d.partition.Draining())) {
			if d.failed.Load() == nil {
				d.stop(d.flush(ctx))
			}
			if failure := d.failed.Load(); failure != nil {
				return d.fail(ctx, *failure)
			}
			stop() // the last checkpoint also covers one that is still being written
			d.finish()
			return nil
		}
		select {
		case <-draining:
			draining = nil
		case <-ctx.Done():
			return d.fail(ctx, context.Cause(ctx))
		case failure := <-d.reader.failed:
			d.stop(failure)
		case <-between:
			if d.callers.Load() == 0 {
				d.stop(d.checkpoint(ctx))
			} else {
				d.isDue.Store(true)
			}
		case <-d.buffer.filled:
		case <-d.ended:
		case <-retry.C:
		}
	}
}

// begin starts as many calls as possible.
func (d *delivery) begin(ctx context.Context, retry *time.Timer) {
	for d.hasRoom() {
		call := d.next(ctx)
		if call == nil {
			break
		}
		d.callers.Add(1)
		d.goroutines.Go(func() { d.work(ctx, call) })
	}
	d.buffer.mu.Lock()
	defer d.buffer.mu.Unlock()
	if due, some := d.buffer.NextRetry(); some {
		retry.Reset(max(time.Until(due), time.Second)) // If it is due already, it waits for the end of another call.
	}
}

// work calls the handler until there is nothing to do.
func (d *delivery) work(ctx context.Context, call *schedule.Call) {
	failure := errGoexit
	defer func() {
		d.stop(failure)
		d.callers.Add(-1)
		signal(d.ended)
	}()
	for ; call != nil; call = d.next(ctx) {
		d.stop(d.handle(ctx, call))
	}
	failure = nil
}

var errGoexit = errors.New("the handler called runtime.Goexit")

// hasRoom reports whether another goroutine may call the handler.
func (d *delivery) hasRoom() bool { return int(d.callers.Load()) < d.options.Concurrency }

// stop lets no more calls begin if err is not nil. run returns the first error when the current calls have ended.
func (d *delivery) stop(err error) {
	if err == nil || !d.failed.CompareAndSwap(nil, &err) {
		return
	}
	if callers := d.callers.Load(); callers > 1 {
		d.reader.log.Warn("partition stops, waiting for its other calls", zap.Int32("calls", callers), zap.Error(err))
	}
}

// next returns the next call of the handler, or nil if none can begin now. If the partition is draining, it leaves the
// events to the next owner.
func (d *delivery) next(ctx context.Context) *schedule.Call {
	for {
		call, saveFirst := d.tryNext(ctx)
		if !saveFirst {
			return call
		}
		if err := d.checkpoint(ctx); err != nil {
			d.stop(err)
			return nil
		}
	}
}

// tryNext is next, unless a checkpoint must be written first, so that the call does not have only few events.
func (d *delivery) tryNext(ctx context.Context) (call *schedule.Call, saveFirst bool) {
	d.buffer.mu.Lock()
	defer d.buffer.mu.Unlock()
	running, now := d.buffer.Running(), time.Now()
	if d.failed.Load() != nil || ctx.Err() != nil || isClosed(d.partition.Draining()) {
		return nil, false
	}
	// Other calls must not hide one that does not return: if they stop, the member notices that there is no progress.
	if limit := d.options.Balancer.StallLimit; limit > 0 && len(running) > 0 && now.Sub(running[0].Began) > limit/2 {
		return nil, false
	}
	ready, inCalls := d.buffer.Ready()
	size, left := d.batches.next, d.options.CheckpointCount-d.unsaved()-inCalls
	if d.isSerial() && left < min(size, ready, d.options.CheckpointCount) {
		return nil, true
	}
	if d.options.Flush != nil && d.unsaved() > 0 && d.buffer.FirstHasFailed() {
		return nil, true // If the event fails again, the handler may not have collected what came before.
	}
	// If the handler is fast, several calls with few events would cost more than they save.
	least := d.batches.within(time.Millisecond)
	if !d.isSerial() { // All calls together get a quarter of the events that may be handled before the next checkpoint.
		size = min(size, max(1, least, d.options.CheckpointCount/4/d.options.Concurrency))
	}
	if call = d.buffer.Next(now, least, min(size, left)); call == nil {
		return nil, false
	}
	call.Began = now
	if len(running) == 0 {
		d.partition.SetIdle(false)
	}
	return call, false
}

// handle passes the events of a call to the handler, and records the outcome. It returns an error if the partition must
// not continue.
func (d *delivery) handle(ctx context.Context, call *schedule.Call) error {
	first, last := call.Events[0], call.Events[len(call.Events)-1]
	if reason := legible.Undecodable(first.SystemProperties); reason != "" {
		if d.options.SkipUndecodable {
			return d.skipEvent(ctx, call, "it cannot be decoded: "+reason)
		}
		d.end(func() { d.buffer.Failed(call) })
		return &UndecodableError{d.group, d.partition.ID(), first.SequenceNumber, reason, first.Body}
	}
	var err error
	if ctx.Err() == nil { // The partition may have been lost while this goroutine started.
		err = d.call(ctx, call)
	}
	if ctx.Err() != nil { // The handler was interrupted and may have skipped some events.
		return context.Cause(ctx)
	}
	if err == nil {
		due := d.succeeded(call)
		if d.reported.Load() {
			d.reportFailing()
		}
		switch {
		case due && d.isSerial():
			return d.checkpoint(ctx)
		case due:
			signal(d.due)
		}
		return nil
	}
	d.buffer.mu.Lock()
	failures := d.buffer.CountFailure(call, err, !errors.Is(err, balancer.ErrTransient), time.Now())
	d.buffer.mu.Unlock()
	clean := d.options.Flush == nil || d.unsaved() == 0 // Otherwise the next run first writes what it collects.
	if limit := d.options.SkipAfter; limit > 0 && failures >= limit && clean {
		return d.skipEvent(ctx, call, err.Error())
	}
	var endRun bool
	d.end(func() { endRun = d.buffer.Failed(call) })
	if n := len(call.Events); n == 1 {
		err = fmt.Errorf("handle event %d: %w", first.SequenceNumber, err)
	} else { // With several keys at a time, the call may not have all events in between.
		err = fmt.Errorf("handle %d events from %d to %d: %w", n, first.SequenceNumber, last.SequenceNumber, err)
	}
	if endRun {
		return err
	}
	counted := zap.Skip()
	if d.options.SkipAfter > 0 {
		counted = zap.Int("counts_for_skipping", failures)
	}
	d.reader.log.Warn("events failed, others continue (will retry)", counted, zap.Error(err))
	d.reportFailing()
	return nil
}

// failureReport says how often an event has failed.
type failureReport struct {
	event    int64
	failures int
}

// reportFailing tells the member about the events that keep failing while others are handled.
func (d *delivery) reportFailing() {
	d.reporting.Lock()
	defer d.reporting.Unlock()
	d.buffer.mu.Lock()
	event, failures, err := d.buffer.Failing()
	d.buffer.mu.Unlock()
	report := failureReport{event, failures}
	if d.lastReport != nil && *d.lastReport == report {
		return // as after most calls for other keys. The member would search each reason for secrets.
	}
	d.lastReport = new(report)
	d.reported.Store(failures > 0)
	d.partition.SetFailing(failures, fmt.Sprintf("event %d, while other keys continue: %v", event, err))
}

// end ends a call with a function of the scheduler.
func (d *delivery) end(call func()) {
	d.buffer.mu.Lock()
	defer d.buffer.mu.Unlock()
	call()
	if len(d.buffer.Running()) == 0 {
		d.partition.SetIdle(true)
	}
	if ready, _ := d.buffer.Ready(); ready > 0 && d.hasRoom() {
		signal(d.ended) // The call's keys are free, also for others.
	}
	signal(d.buffer.taken)
}

// succeeded ends a call, and adapts the size of batches to the time that it took. It reports whether a checkpoint is
// due.
func (d *delivery) succeeded(call *schedule.Call) (due bool) {
	events, took := len(call.Events), time.Since(call.Began)
	slow := false
	d.end(func() {
		d.buffer.Succeeded(call)
		if d.unsaved() == 0 {
			d.interval.Reset(d.untilDue())
		}
		d.handled.Add(int64(events))
		due = d.unsaved() >= d.dueAfter || d.isDue.Swap(false)
		d.batches.took(events, took)
		ready, _ := d.buffer.Ready()
		slow = events == 1 && ready > 0 && d.options.BatchSize > 1 && d.batches.isSlow(took)
	})
	if slow {
		d.slow.Do(func() {
			d.reader.log.Warn("handler is too slow for larger batches than one event", zap.Duration("took", took),
				zap.String("remedy", "if it needs little longer for many events, raise Options.Balancer.DrainTimeout"))
		})
	}
	return due
}

// call calls the program's handler and converts a panic to an error.
func (d *delivery) call(ctx context.Context, call *schedule.Call) (err error) {
	defer func() {
		if panicked := recover(); panicked != nil {
			err = fmt.Errorf("the handler panicked: %v\n%s", panicked, debug.Stack())
		}
	}()
	if d.isSerial() && (d.options.Flush != nil || d.options.ManualCheckpoints) { // It may collect events of several calls.
		return d.handler(ctx, d.owned, call.Events)
	}
	if err := d.handler(ctx, &callPartition{d.partition, d, call}, call.Events); err != nil {
		return err
	}
	if d.options.ManualCheckpoints && call.Stored() < len(call.Events) {
		return errors.New("the handler returned nil without a checkpoint at its last event")
	}
	return nil
}

// callPartition is the partition that a call of the handler receives if the consumer writes checkpoints while it runs.
type callPartition struct {
	*balancer.Partition

	delivery *delivery
	call     *schedule.Call
}

// Checkpoint covers the events of this call up to a position, and what other calls have finished.
func (p *callPartition) Checkpoint(ctx context.Context, at balancer.Position, ops ...clientv3.Op) error {
	if last := p.call.Events[len(p.call.Events)-1].SequenceNumber; at.SequenceNumber == nil || *at.SequenceNumber > last {
		return &tenure.ArgumentError{
			Field: "at", Value: at.String(), Want: fmt.Sprintf("at most the call's last event, %d", last),
		}
	}
	return p.delivery.checkpointCall(ctx, p.call, *at.SequenceNumber, ops...)
}

// checkpointCall writes a checkpoint that covers the events of a call up to last, with ops in the same transaction. If
// it fails, the events may or may not be covered in etcd. Then this run must not write another checkpoint, because that
// would cover them without ops.
func (d *delivery) checkpointCall(ctx context.Context, call *schedule.Call, last int64, ops ...clientv3.Op) error {
	if d.writing.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	defer d.writing.Release(1)
	if d.unsure.Load() {
		return errUnsure
	}
	d.buffer.mu.Lock()
	before := call.Stored()
	d.buffer.Store(call, last)
	at, covers, _ := d.position()
	d.buffer.mu.Unlock()
	err := d.partition.Checkpoint(ctx, at, ops...)
	switch {
	case (errors.Is(err, tenure.ErrCompareFailed) || errors.Is(err, tenure.ErrInvalidArgument)) &&
		!errors.Is(err, tenure.ErrOutcomeUnknown):
		d.buffer.mu.Lock()
		defer d.buffer.mu.Unlock()
		d.buffer.Unstore(call, before) // Nothing is written, and the handler can try again.
	case err != nil && d.isSerial() && len(ops) == 0: // The next checkpoint covers the same events.
	case err != nil:
		d.unsure.Store(true)
		d.stop(err)
	default:
		d.saved(covers)
	}
	return err
}

// errUnsure means that an earlier checkpoint may or may not be written. The next run starts from what etcd has.
var errUnsure = errors.New("an earlier checkpoint of the partition has failed")

// skipEvent skips the only event of a call. Its record is written in the same transaction as the checkpoint that covers
// it.
func (d *delivery) skipEvent(ctx context.Context, call *schedule.Call, reason string) error {
	event := call.Events[0]
	err := d.flush(ctx)
	if err == nil {
		err = d.checkpointCall(ctx, call, event.SequenceNumber, d.records.PutSkipped(groups.SkippedEvent{
			Group: d.group, PartitionID: d.partition.ID(), SequenceNumber: event.SequenceNumber,
			Offset: record.Offset(event.Offset), Stream: d.reader.stream, Error: reason,
			OwnerID: d.partition.Ownership().OwnerID, Time: time.Now(),
		}))
	}
	if err != nil {
		d.end(func() { d.buffer.Failed(call) })
		return fmt.Errorf("skip event %d: %w", event.SequenceNumber, err)
	}
	d.end(func() { d.buffer.Skipped(call) })
	d.owned = &sameOwnership{d.partition} // The handler may have collected the event before it failed, and drops it now.
	if d.reported.Load() {
		d.reportFailing()
	}
	d.partition.CountMissed(balancer.Skipped, 1)
	d.reader.log.Warn("event skipped",
		zap.Int64("sequence_number", event.SequenceNumber), zap.String("reason", reason))
	return nil
}

// sameOwnership is another Partition for the same ownership.
type sameOwnership struct{ *balancer.Partition }

// fail checkpoints the events handled before the failure, so that only the failed ones are retried. With Options.Flush,
// the next run collects them again, because the handler may have collected a part of the failed batch. If the partition
// has no checkpoint yet, it gets one before its first event, so that "tenure event skip" knows the position.
func (d *delivery) fail(ctx context.Context, failure error) error {
	d.buffer.mu.Lock()
	at, covers, some := d.position()
	_, inCalls := d.buffer.Ready()
	d.buffer.mu.Unlock()
	if ctx.Err() != nil {
		if errors.Is(context.Cause(ctx), balancer.ErrDrainTimeout) {
			d.reader.log.Warn("handler did not finish in time, events will repeat",
				zap.Int("repeated_at_most", inCalls+d.unsaved()))
		}
		return failure
	}
	if _, found := d.partition.Start(); some && !found && covers == 0 && !d.unsure.Load() {
		return errors.Join(failure, d.partition.Checkpoint(ctx, at))
	}
	if d.options.Flush != nil {
		return failure
	}
	return errors.Join(failure, d.checkpoint(ctx))
}

// hurryDelay is how long the last checkpoint waits for the handler when a partition starts to drain.
const hurryDelay = 100 * time.Millisecond

// writeCheckpoints writes checkpoints while the handler is busy, when they are due or the partition is draining.
func (d *delivery) writeCheckpoints(ctx context.Context) {
	draining := d.partition.Draining()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.interval.C:
		case <-d.due:
		case <-draining: // most handlers finish soon, and the last checkpoint is written with the release
			draining = nil
			d.interval.Reset(min(hurryDelay, d.options.CheckpointInterval))
			continue
		}
		if err := d.checkpoint(ctx); err != nil && ctx.Err() == nil {
			d.stop(err)
		}
		signal(d.ended) // Calls may have waited for the checkpoint.
	}
}

// checkpoint writes the progress if there are handled events without a checkpoint. If another goroutine is writing one,
// it waits for it first, since that may cover them.
func (d *delivery) checkpoint(ctx context.Context) error {
	if d.writing.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	defer d.writing.Release(1)
	if d.unsaved() == 0 || d.unsure.Load() || d.options.ManualCheckpoints && d.options.Flush == nil {
		return nil
	}
	if err := d.flush(ctx); err != nil {
		return err
	}
	d.buffer.mu.Lock()
	at, covers, _ := d.position()
	d.buffer.mu.Unlock()
	if !d.options.ManualCheckpoints {
		if err := d.partition.Checkpoint(ctx, at); err != nil {
			return fmt.Errorf("checkpoint at %v: %w", at, err)
		}
		d.reader.log.Debug("checkpoint written", zap.Int64p("sequence_number", at.SequenceNumber))
	}
	d.saved(covers)
	return nil
}

// position returns the position of the next checkpoint, if there is one, and the total number of events that it covers.
// The caller holds the buffer's mutex.
func (d *delivery) position() (to balancer.Position, covers int64, some bool) {
	at, list, some := d.buffer.Checkpoint()
	to = balancer.At(at.SequenceNumber)
	if at.Offset != "" {
		to = to.WithOffset(at.Offset)
	}
	to.Ahead = list
	return to, d.handled.Load(), some
}

// saved records that a checkpoint covers the given total number of events.
func (d *delivery) saved(covers int64) {
	d.covered.Store(covers)
	d.interval.Reset(d.untilDue())
	d.isDue.Store(false)
}

// untilDue returns how long the next checkpoint may wait. That is less than an interval, so that the partitions of a
// consumer write theirs together: a transaction for all costs etcd a third. The writes of Flush are spread instead.
func (d *delivery) untilDue() time.Duration {
	interval := d.options.CheckpointInterval
	if d.options.Flush != nil {
		return interval
	}
	return interval - time.Since(d.began)%(interval/2+1)
}

// unsaved returns the number of handled events that no checkpoint covers.
func (d *delivery) unsaved() int { return int(d.handled.Load() - d.covered.Load()) }

// flush calls the program's function that writes what the handler has collected since the last checkpoint.
func (d *delivery) flush(ctx context.Context) error {
	if d.options.Flush == nil || d.unsaved() == 0 {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	d.partition.SetIdle(false)
	defer d.partition.SetIdle(true)
	if err := d.options.Flush(ctx, d.owned); err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	if ctx.Err() != nil { // It was interrupted, and may not have written everything.
		return context.Cause(ctx)
	}
	return nil
}

// finish passes the last position to the member, which writes it and releases the partition in one transaction.
func (d *delivery) finish() {
	d.buffer.mu.Lock()
	defer d.buffer.mu.Unlock()
	if at, _, some := d.position(); some && d.unsaved() > 0 && !d.options.ManualCheckpoints {
		d.partition.SetFinalPosition(at)
	}
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
