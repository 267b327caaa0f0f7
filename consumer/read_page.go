package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/order"
	"github.com/tenure-go/tenure/consumer/internal/schedule"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

const (
	defaultEventSize = 1 << 10

	// eventOverhead is roughly what the scheduler needs for an event with a unique key.
	eventOverhead = 470

	// minJump is the minimum number of already processed events that justifies reopening the reader after them.
	minJump = 1000
)

// put adds a page to the buffer. reportsStart means that it is a reader's first one, and empty. After an error, only
// errReopen lets reading continue.
func (f *filler[T]) put(ctx context.Context, page Page[T], reportsStart bool) error {
	startsRun := reportsStart && !f.started
	f.started = true

	end := page.end()
	at := func(i int) tenure.Position { return page.Events[i].Position }
	err := order.Check(f.after, len(page.Events), at, end, f.source.AcceptsOffsets)
	end = end.WithGeneration(f.generation)

	// Event Hubs rejects the offsets from before a geo-replication, and its reader then starts over. That repeats events,
	// but reuses no number. A run can go back only at its start, so any other run ends, and leaves that to the next.
	broken, isOutOfOrder := errors.AsType[*order.Error](err)
	startsOver := isOutOfOrder && reportsStart && f.neverTruncated

	switch {
	case startsOver && startsRun:
		f.hasGoneBack = true
		return f.correctStart(end, true)
	case startsOver:
		return tenure.Permanent(fmt.Errorf("a new reader starts at %v, which is before %v", end, f.after))
	case isOutOfOrder:
		return f.outOfOrder(broken)
	case err != nil:
		// The page would be the same after a retry.
		return tenure.Permanent(err)
	}

	// The event that could not be decoded has been deleted.
	if len(page.Events) == 0 && !reportsStart {
		f.delivery.forgetUndecodable()
	}

	if !f.hasGoneBack {
		f.reportExpired(page.Expired)
	}

	f.hasGoneBack = f.hasGoneBack && len(page.Events) == 0
	if startsRun && !end.IsZero() && end != f.after {
		return f.correctStart(end, false)
	}

	return f.addPage(ctx, page.Events, end)
}

// disorderError pauses a partition whose stream has broken the order of its numbers.
type disorderError struct {
	error

	resetTo int64 // the highest position that passes neither the misplaced event nor an unhandled one
}

func (f *filler[T]) outOfOrder(broken *order.Error) error {
	d := f.delivery
	d.mu.Lock()
	defer d.mu.Unlock()

	// The pause drops the buffer. If the operator reset the partition to just before the late event, they would skip that.
	handled := d.current()

	return &disorderError{error: broken, resetTo: max(min(broken.Next-1, handled.SequenceNumber()), -1)}
}

// correctStart adopts the position at which the first reader of a run has started. No event must have been read.
func (f *filler[T]) correctStart(at tenure.Position, goesBack bool) error {
	d := f.delivery
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.isClosed() {
		return tenure.Permanent(errEnded)
	}

	// The checkpoint's list is valid only for its own position. If we went back and kept the list, we would repeat a
	// key's older event and omit its newer one, and the key would end up with the older value.
	if goesBack {
		d.schedule.Resume(at, nil, nil)
	} else {
		d.schedule.EndPage(at)
	}

	// If the start has only moved forward, lastEvent stays, so that the first event's Gap includes the expired events.
	if goesBack || !d.buffer.lastEvent.HasSequenceNumber() {
		d.buffer.lastEvent = at
	}

	f.after = at

	// If the reader resolved "latest" and we crashed before the first checkpoint, the next owner would resolve it to a
	// later event, and those in between would be lost. So the position is stored before any call.
	d.progress.mustSave = true
	signal(d.changed)
	return nil
}

// reportExpired reports that the given number of events after f.after have expired, unless they were handled.
func (f *filler[T]) reportExpired(events int64) {
	// If the process was suspended, its successor may have handled them since.
	d := f.delivery
	if events <= 0 || d.owned.Err() != nil {
		return
	}

	last := max(f.after.SequenceNumber(), -1)
	missing := []seqset.Range{{From: last + 1, To: last + events}}

	// An earlier owner may have applied some of them and crashed before its checkpoint, as a relay does that deletes each
	// row as it applies it. Or it may have handled them past a failing key. Those are not lost. If the record cannot be
	// read, the next checkpoint fails the run.
	_, applied, _ := d.summarizer.read()
	missing = seqset.Subtract(missing, applied)

	d.mu.Lock()
	if !d.isClosed() {
		missing = seqset.Subtract(missing, d.schedule.HandledAhead())
	}

	d.mu.Unlock()

	d.consumer.meters.missed.Expired(f.log, last, seqset.Count(missing, last, last+events))
}

var errEnded = errors.New("the delivery has ended")

// add is the part of put that needs the scheduler.
func (f *filler[T]) add(events []Event[T], end tenure.Position) error {
	d := f.delivery
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.isClosed() {
		return tenure.Permanent(errEnded)
	}

	if end.IsZero() || end == f.after {
		return nil
	}

	defer signal(d.changed)

	// Events that the reader has filtered out exist too. An end that only repeats the checkpoint shows nothing.
	if end.SequenceNumber() > f.after.SequenceNumber() {
		d.consumer.lastRead.Store(f.partition.ID, end)
	}

	f.receive(events)
	d.schedule.EndPage(end)
	f.after = end
	d.progress.hasNewPage = true

	// The reader may have resolved "latest" without reporting it. If the run ended before its first checkpoint, these
	// events would be lost.
	if d.progress.stored.IsZero() && len(events) > 0 {
		d.progress.mustSave = true
	}

	// The event has been decoded this time, or has expired.
	if u := d.undecodable; u != nil && u.number() <= end.SequenceNumber() {
		d.undecodable = nil
	}

	// If one key has failed for an hour under an earlier owner, the checkpoint may list a long range of handled events
	// after the failing one. Opening a reader at the end of that range is faster than reading it only to drop it.
	if after, isWorthwhile := d.schedule.Jump(minJump); isWorthwhile {
		f.after = tenure.At(after).WithGeneration(f.generation)

		// The events in between exist, so the next event must not report them as its Gap.
		d.buffer.lastEvent = f.after
		return errReopen
	}

	return nil
}

// receive passes events to the scheduler. The caller holds the delivery's mutex.
func (f *filler[T]) receive(events []Event[T]) {
	if len(events) == 0 {
		return
	}

	d := f.delivery
	now := time.Now()

	var totalSize int64
	for _, e := range events {
		f.complete(&e)

		size := sizeOf(&e)
		header := schedule.Header{Position: e.Position, Key: e.Key, Size: size}
		d.schedule.Receive(e, header, now)
		d.buffer.lastEvent = e.Position
		totalSize += size
	}

	d.buffer.lastTime = events[len(events)-1].Time
	d.buffer.lastReadAt = now

	// An estimate that is too low overfills the buffer. So it rises immediately, and decays slowly.
	average := totalSize / int64(len(events))
	d.buffer.eventSize = max(average, (3*d.buffer.eventSize+average)/4)
}

// complete sets the fields of the next event that are the consumer's to set. The caller holds the delivery's mutex.
func (f *filler[T]) complete(e *Event[T]) {
	e.Position = e.Position.WithGeneration(f.generation)
	e.Partition = f.partition
	e.Attempt = 1

	e.Gap = 0
	if last := f.delivery.buffer.lastEvent; last.HasSequenceNumber() {
		e.Gap = max(0, e.Position.SequenceNumber()-last.SequenceNumber()-1)
	}
}

// sizeOf returns how many bytes of BufferBytes an event uses.
func sizeOf[T any](e *Event[T]) int64 {
	value := cmp.Or(max(e.Size, 0), defaultEventSize)
	names := len(e.Key) + len(e.Position.Offset())

	return int64(value) + int64(names) + eventOverhead
}
