package consumer

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/retry"
)

// The delivery of a [Loop] has no callers. Receive takes events from the scheduler, which forgets them as if they were
// handled. The window then holds the checkpoint back until they are acknowledged.

// ackWindow is the events that were handed out, from the oldest one that is not acknowledged. They are numbered from 0.
// Its memory is proportional to the number of holes, because a handler may hold millions of events. delivery.mu guards
// it.
type ackWindow struct {
	from, to int // the window has these numbers, except to

	before tenure.Position // where reading would resume with the event at from
	last   tenure.Position // of the event before to
	ahead  []seqset.Range  // the events that earlier owners had handled when the window was last empty

	acked []ackedRange // after from; ascending, and never adjacent

	skipRecords []groups.SkippedEvent // of the next events, which wait until they are deleted

	waitingSince time.Time // when from last advanced, or events arrived after that; zero if there are none
	offeredSince time.Time // when Receive last took events, or some became ready after that; zero if none is
	passedSince  time.Time // when a later event was first acknowledged before the one at from; zero if none is
}

// ackedRange is consecutive events that are acknowledged.
type ackedRange struct {
	from, to int
	last     tenure.Position
}

func (w *ackWindow) size() int { return w.to - w.from }

// checkpoint is [schedule.Scheduler.Checkpoint] for a window that is not empty.
func (w *ackWindow) checkpoint() (at tenure.Position, list string) {
	number := w.before.SequenceNumber()
	later := seqset.Subtract(w.ahead, seqset.UpTo(w.ahead, number))

	return w.before, seqset.Encode(number, 0, later)
}

// ack acknowledges one event.
func (w *ackWindow) ack(index int, at tenure.Position) {
	// Find the first range that ends after the event.
	i, _ := slices.BinarySearchFunc(w.acked, index+1, func(r ackedRange, end int) int { return cmp.Compare(r.to, end) })
	if index < w.from || (i < len(w.acked) && w.acked[i].from <= index) {
		return
	}

	// The event may join the ranges on both sides.
	joined := ackedRange{from: index, to: index + 1, last: at}
	first, end := i, i
	if end < len(w.acked) && w.acked[end].from == joined.to {
		joined.to = w.acked[end].to
		joined.last = w.acked[end].last
		end++
	}

	if first > 0 && w.acked[first-1].to == joined.from {
		first--
		joined.from = w.acked[first].from
	}

	if joined.from > w.from {
		w.acked = slices.Replace(w.acked, first, end, joined)
		return
	}

	w.acked = w.acked[end:]
	w.from = joined.to
	w.before = joined.last
}

// ackAll acknowledges all events.
func (w *ackWindow) ackAll() {
	w.acked = nil
	w.from = w.to
	w.before = w.last
}

// receipt identifies an event in the window of a delivery.
type receipt[T any] struct {
	delivery *delivery[T]
	index    int
	position tenure.Position // The handler may change the event's own.
}

// handOut returns up to limit events for Receive, or none if it has to wait.
func (d *delivery[T]) handOut(limit int) []Received[T] {
	events, first := d.take(limit)
	if len(events) == 0 {
		return nil
	}

	// The loop may be waiting for the buffer to become empty, and another Receive for the rest of it.
	signal(d.changed)
	signal(d.roomFreed)

	received := make([]Received[T], len(events))
	for i, e := range events {
		received[i] = Received[T]{Event: e, receipt: receipt[T]{delivery: d, index: first + i, position: e.Position}}
	}

	return received
}

// take moves up to limit events from the scheduler to the window. first is the number that the first of them has there.
func (d *delivery[T]) take(limit int) (events []Event[T], first int) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// The loop finds out when that has changed.
	if !d.mayCall() {
		signal(d.changed)
		return nil, 0
	}

	call := d.schedule.Next(time.Now(), limit, 0)
	if call == nil {
		return nil, 0
	}

	// An acknowledgement cannot wait for etcd, so the records of earlier skips are deleted before their events are handed
	// out. No checkpoint covers these yet, so after a crash they are delivered again.
	w := &d.window
	if w.skipRecords = d.skippedAmong(call.Events); len(w.skipRecords) > 0 {
		d.schedule.Withdraw(call)
		signal(d.changed)
		return nil, 0
	}

	if w.size() == 0 {
		at := d.current()
		w.before = at.Position
		w.ahead = handledAhead(at)
	}

	first = w.to
	w.offeredSince = time.Time{}
	w.to += len(call.Events)
	w.last = call.Events[len(call.Events)-1].Position

	// Only events that cannot be decoded are skipped, so one that can ends such a series.
	d.schedule.Succeeded(call)
	d.failures.skipsInARow = 0

	return call.Events, first
}

// forgetSkips is the task that deletes the window's skip records.
func (d *delivery[T]) forgetSkips() error {
	d.mu.Lock()
	records := d.window.skipRecords
	d.window.skipRecords = nil

	for _, record := range records {
		delete(d.skipped, record.SequenceNumber)
	}

	d.mu.Unlock()

	return d.deleteSkipped(records, func() {})
}

// acknowledge changes the window, and marks the progress if its oldest event has changed.
func (d *delivery[T]) acknowledge(change func(*ackWindow)) {
	// The effect may have been interrupted.
	if driver.IsCanceled(d.owned) {
		return
	}

	d.mu.Lock()
	w := &d.window
	from := w.from
	wasPassed := !w.passedSince.IsZero()
	change(w)

	hasAdvanced := w.from > from
	if hasAdvanced {
		d.progress.handled = w.from
		d.readiness.hasMovedOn = true
		w.waitingSince = time.Time{}
		w.passedSince = time.Time{}
	}

	d.dateWindow(time.Now())
	if w.size() == 0 || d.needsLoop() || (!wasPassed && len(w.acked) > 0) {
		signal(d.changed)
	}

	d.mu.Unlock()

	// A later event alone is no success. If it were, a handler that always fails on the oldest one would be restarted
	// without a backoff, and would repeat the others each time.
	if hasAdvanced {
		d.markSuccess()
	}
}

// nack ends the run because of an event.
func (d *delivery[T]) nack(at tenure.Position, cause error) {
	if driver.IsCanceled(d.owned) {
		return
	}

	// During a drain, the member does not log why a run has ended.
	d.log.Warn("event failed (will retry)", positionField(at), zap.Error(cause))

	// The cause is not wrapped. If it matched tenure.ErrOwnershipLost, as the error of a fenced destination may, the
	// member would take it for its own, and claim the partition again without a backoff.
	d.run.Abort(retry.WithClassOf(fmt.Errorf("event %d: %s", at.SequenceNumber(), cause.Error()), cause))
}

// dateWindow starts and stops the window's clocks. The caller holds d.mu.
func (d *delivery[T]) dateWindow(now time.Time) {
	w := &d.window

	// While the consumer holds events back, as when etcd is out of space, the handler is not to blame.
	ready, _ := d.schedule.Ready()
	isOffered := ready > 0 && d.mayCall()

	w.waitingSince = holdsSince(w.waitingSince, isOffered || w.size() > 0, now)
	w.offeredSince = holdsSince(w.offeredSince, isOffered, now)
	w.passedSince = holdsSince(w.passedSince, len(w.acked) > 0, now)
}

// holdsSince returns since when a condition holds, or zero if it does not. began is the previous result.
func holdsSince(began time.Time, holds bool, now time.Time) time.Time {
	if !holds {
		return time.Time{}
	}

	return cmp.Or(began, now)
}

// observeWindow adds to seen whether an acknowledgement is missing, or the handler has stalled. The caller holds d.mu.
func (d *delivery[T]) observeWindow(now time.Time, seen *observation) {
	d.dateWindow(now)
	w := &d.window

	// A handler may hold all its events for minutes, if it flushes them when Receive reports a drain. But if it has passed
	// one, it has probably forgotten that. And if it does not call Receive, it would not notice a drain.
	oldest := driver.Timed{Purpose: "acknowledge the event after its checkpoint", Began: w.passedSince}
	if oldest.Began.IsZero() {
		oldest = driver.Timed{Purpose: "receive the events that are waiting", Began: w.offeredSince}
	}

	if !oldest.Began.IsZero() {
		seen.checkAgainAt = oldest.Began.Add(driver.SlowAfter(d.options.DrainTimeout))
		if !now.Before(seen.checkAgainAt) {
			seen.slow = oldest
		}
	}

	if limit := d.options.StallLimit; limit > 0 && !w.waitingSince.IsZero() {
		seen.stallsAt = w.waitingSince.Add(limit)
	}
}

var errNotAcknowledged = fmt.Errorf("the oldest event was not acknowledged: %w", balancer.ErrStalled)

// unacknowledged returns how many events would be repeated if the run ended now.
func (d *delivery[T]) unacknowledged() int {
	d.mu.Lock()
	defer d.mu.Unlock()

	return d.window.size()
}

// awaitAcks waits until all events that were handed out are acknowledged. The delivery's loop must have returned.
func (d *delivery[T]) awaitAcks() {
	for d.unacknowledged() > 0 {
		select {
		case <-d.changed:
		case <-d.owned.Done():
			d.log.Warn("events were not acknowledged, and will repeat", zap.Int("repeated_at_most", d.unacknowledged()))
			return
		}
	}

	// The last acknowledgement may not have reached the member yet. Without any, there may be no position to store.
	if !d.safeProgress().IsZero() {
		d.markChange()
	}
}
