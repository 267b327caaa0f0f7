package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/internal/order"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/retry"
)

// This file decides where a reader starts, and whether it may go on, for every stream.

// traits is what a stream has declared through its optional interfaces.
type traits struct {
	bounded          Bounded // nil unless the stream is one
	starter          Starter // likewise
	resumesAtOffsets bool
}

func traitsOf(stream any) (t traits) {
	t.bounded, _ = stream.(Bounded)
	t.starter, _ = stream.(Starter)
	if resumer, ok := stream.(OffsetResumer); ok {
		t.resumesAtOffsets = resumer.ResumesAtOffsets()
	}

	return t
}

// startOf returns where a partition without a checkpoint starts.
func (t traits) startOf(partition string) Start {
	if t.starter == nil {
		return StartAtEarliest
	}

	return t.starter.Start(partition)
}

// isOffsetOnly reports whether nothing but its offset can locate a position.
func isOffsetOnly(at tenure.Position) bool { return !at.HasSequenceNumber() && at.Offset() != "" }

// areOtherGenerations reports whether two generations are known to differ. An empty one matches any.
func areOtherGenerations(a, b string) bool { return a != "" && b != "" && a != b }

// errRecreated ends an ownership. The next one starts in the new generation, with nothing buffered from the old one.
var errRecreated = errors.New("the partition was deleted and recreated, and restarts at its first event")

// locate moves f.after to where the next reader must start. It returns an error if reading cannot continue.
func (f *filler[T]) locate(ctx context.Context) error {
	// An adapter that resumes at SequenceNumber()+1 would take this position for the beginning, and replay everything.
	if isOffsetOnly(f.after) && !f.traits.resumesAtOffsets {
		return tenure.Permanent(fmt.Errorf("the checkpoint has only %v, but the stream needs a sequence number: "+
			"tenure checkpoint reset '%s' '%s' --to sequence:N --force",
			f.after, f.delivery.consumer.group, f.partition.ID))
	}

	if f.traits.bounded == nil {
		return nil
	}

	bounds, err := f.checkBounds(ctx)
	isRecreated := errors.Is(err, errRecreated)
	if err != nil && !isRecreated {
		return err
	}

	f.bounds = bounds
	after := f.after
	earliest := bounds.Earliest

	switch {
	case isRecreated && f.started:
		// The buffer may hold events of the old generation, so the run has to end.
		return err

	case isRecreated:
		// Whatever the new generation has already dropped counts as expired.
		return f.startAt(earliest, recreated, earliest.SequenceNumber()+1)

	case after.IsZero():
		return f.startWithoutCheckpoint()

	case f.traits.resumesAtOffsets && after.Offset() != "":
		// The stream resumes at the offset, and only it knows where that is. If another client has stored a wrong
		// sequence number with it, comparing that with the bounds would move us to the earliest event for no reason.
		return f.moveTo(after, 0)

	case after.SequenceNumber() < earliest.SequenceNumber():
		expired := earliest.SequenceNumber() - max(after.SequenceNumber(), -1)
		return f.moveTo(earliest, expired)
	}

	return f.moveTo(after, 0)
}

// checkBounds returns the partition's bounds. It also returns an error if the partition was recreated or truncated
// since f.after. Any goroutine may call it.
func (f *filler[T]) checkBounds(ctx context.Context) (Bounds, error) {
	d := f.delivery

	// Find the highest sequence number that has been seen, before asking for the bounds. In the other order, an event
	// could be added and read in between. It would lie beyond the bounds, and we would pause a healthy partition.
	d.mu.Lock()
	after := f.after
	highest := max(after.SequenceNumber(), d.buffer.lastEvent.SequenceNumber())
	if !d.isClosed() {
		highest = max(highest, d.schedule.LastAhead())
	}

	d.mu.Unlock()

	// Without a ledger, the record is empty.
	record, applied, err := d.summarizer.read()
	if err != nil {
		return Bounds{}, tenure.Permanent(err)
	}

	bounds, err := boundsOf(ctx, f.traits.bounded, f.partition.ID)
	if err != nil {
		return Bounds{}, err
	}

	// After a crash, the checkpoint may be at 50 and the ledger at 60. If the stream is then truncated to 55, the
	// checkpoint lies within the bounds, but the ledger would omit the new events 56 to 60 as duplicates.
	if len(applied) > 0 && record.Generation == cmp.Or(bounds.Generation, after.Generation()) {
		highest = max(highest, applied[len(applied)-1].To)
	}

	switch {
	case bounds.isRecreatedSince(after):
		return bounds, tenure.Permanent(errRecreated)
	case !bounds.NeverTruncated && highest > bounds.Latest.SequenceNumber():
		return bounds, &TruncatedError{Last: bounds.Latest.SequenceNumber()}
	}

	return bounds, nil
}

// checkPage compares the bounds with the position that a page was read after, before the page is used. To a reader that
// asks for the events after a number, a truncated or recreated partition looks idle, and later like any other.
func (f *filler[T]) checkPage(ctx context.Context, page Page[T]) error {
	if f.traits.bounded == nil {
		return nil
	}

	// If the partition was recreated and has grown past our position since the last read, these events are the new
	// generation's. Labeled with the old one, they would be applied again when the partition restarts.
	end := page.end()
	mayBeMislabeled := !end.IsZero() && end.Generation() == "" && f.bounds.Generation != ""
	isIdle := end.IsZero() || f.inGeneration(end) == f.after

	switch {
	case isIdle && len(page.Events) == 0:
		// locate fails if the partition is truncated or recreated. If events have expired, it moves the position, and
		// the reader has to follow.
		before := f.after
		if err := f.locate(ctx); err != nil || f.after == before {
			return err
		}

		return errReopen
	case mayBeMislabeled:
		bounds, err := f.checkBounds(ctx)
		if err != nil {
			return err
		}

		// After StartInOpen there is no position yet whose generation checkBounds could compare. The page may be from
		// either generation, so we read the new one from its start. If Open chose again, it might skip these events.
		if f.after.IsZero() && bounds.Generation != f.bounds.Generation {
			return cmp.Or(f.moveTo(bounds.Earliest, 0), errReopen)
		}
	}

	return nil
}

// boundsInterval is how often the bounds are checked even if no page arrives.
const boundsInterval = 30 * time.Second

// watchBounds stops a reader that is blocked, or that waits for a slow handler, if its partition is recreated or
// truncated. The reader reports all other problems itself.
func (f *filler[T]) watchBounds(ctx context.Context, stop context.CancelCauseFunc) {
	for retry.Sleep(ctx, boundsInterval) == nil {
		err := protect(func() error {
			_, err := f.checkBounds(ctx)
			return err
		})

		if _, isTruncated := errors.AsType[*TruncatedError](err); isTruncated || errors.Is(err, errRecreated) {
			stop(err)
		}
	}
}

// startWithoutCheckpoint resolves the stream's [Start].
func (f *filler[T]) startWithoutCheckpoint() error {
	at := f.bounds.Earliest
	switch f.traits.startOf(f.partition.ID) {
	case StartAtEarliest:
	case StartAtLatest:
		at = f.bounds.Latest
	case StartInOpen:
		return nil
	}

	f.log.Info("starting without a checkpoint", zap.Stringer("start", at))
	return f.moveTo(at, 0)
}

// moveTo continues at a position of the current generation that is not before f.after.
func (f *filler[T]) moveTo(at tenure.Position, expired int64) error {
	at = f.inGeneration(at)
	if f.started {
		return f.put(Page[T]{End: at, Expired: expired})
	}

	return f.startAt(at, continued, expired)
}

// startAsReported handles the empty first page with which a reader reports where it has started.
func (f *filler[T]) startAsReported(at tenure.Position, expired int64) error {
	from := f.after
	switch {
	case order.Check(from, 0, nil, at) == nil:
		return f.startAt(at, continued, expired)
	case areOtherGenerations(from.Generation(), at.Generation()):
		return f.startAt(at, recreated, expired)
	case f.bounds.NeverTruncated:
		return f.startAt(at, replayed, expired)
	}

	// The reader has started before the checkpoint, in a stream that may reuse sequence numbers.
	return &TruncatedError{Last: at.SequenceNumber()}
}

// startKind is how the start position of an ownership relates to its checkpoint.
type startKind int

const (
	continued startKind = iota // at the checkpoint or after it
	replayed                   // before it, with the same events
	recreated                  // in another generation
)

// startAt adopts the start position of an ownership. expired is the number of events that are lost directly before it.
// No event must have been read.
func (f *filler[T]) startAt(at tenure.Position, kind startKind, expired int64) error {
	// A reader that has not connected yet may only repeat the checkpoint, without the generation that its events will
	// have. We would check the overlap for the wrong generation. In that case put checks it, at the first event.
	if at.Generation() != "" || f.traits.bounded != nil {
		if err := f.checkOverlap(at); err != nil {
			return err
		}
	}

	if kind == recreated {
		loglimit.Off(f.log).Warn("partition was recreated, starting at its first event",
			zap.String("checkpoint_of", f.after.Generation()), zap.String("generation", at.Generation()),
			zap.Int64("checkpoint", f.after.SequenceNumber()))
	}

	// The checkpoint's list is valid only for its own position and generation. If we went back and kept the list, we
	// would repeat a key's older event and omit its newer one, and the key would end up with the older value.
	if kind != continued {
		if err := f.setStart(at, true); err != nil {
			return err
		}
	}

	f.reportExpired(expired)
	if at == f.after {
		return nil
	}

	return f.setStart(at, false)
}

// setStart is the part of startAt that needs the scheduler. afresh discards the checkpoint's lists.
func (f *filler[T]) setStart(at tenure.Position, afresh bool) error {
	d := f.delivery
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.isClosed() {
		return tenure.Permanent(errEnded)
	}

	if afresh {
		d.schedule.Resume(at, nil, nil)
	} else {
		d.schedule.EndPage(at)
	}

	// If the start has only moved forward, lastEvent stays, so that the first event's Gap includes the expired events.
	if afresh || !d.buffer.lastEvent.HasSequenceNumber() {
		d.buffer.lastEvent = at
	}

	f.after = at

	// If we resolved "latest" and crashed before the first checkpoint, the next owner would resolve it to a later event,
	// and those in between would be lost. So the position is stored before any call.
	d.progress.mustSave = true
	signal(d.changed)
	return nil
}

// inGeneration adds the generation of the latest bounds to a position that has none.
func (f *filler[T]) inGeneration(at tenure.Position) tenure.Position {
	if at.IsZero() {
		return at
	}

	return at.WithGeneration(cmp.Or(at.Generation(), f.bounds.Generation))
}
