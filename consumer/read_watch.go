package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/retry"
)

// This file compares a run's position with the stream's bounds: before each reader, after pages, and on a timer. To a
// reader that asks for the events after a number, a truncated or recreated partition looks idle, and later like any
// other.

// errRecreated ends a run. The next one starts in the new generation, with nothing buffered from the old one.
var errRecreated = errors.New("the partition was deleted and recreated, and restarts at its first event")

// errGainedGeneration ends a run that has no generation, and so would notice no recreation. The next one adopts it.
var errGainedGeneration = errors.New("the stream has begun to state a generation, and restarts at its checkpoint")

// checkBounds returns the partition's bounds, and the position that it has compared with them. It returns an error if
// the partition was recreated or truncated since then. Any goroutine may call it.
func (f *filler[T]) checkBounds(ctx context.Context) (bounds Bounds, after tenure.Position, _ error) {
	d := f.delivery

	// Find the highest sequence number that has been seen, before asking for the bounds. In the other order, an event
	// could be added and read in between. It would lie beyond the bounds, and we would pause a healthy partition.
	d.mu.Lock()
	after = f.after
	highest := max(after.SequenceNumber(), d.buffer.lastEvent.SequenceNumber(), d.buffer.highest)
	if !d.isClosed() {
		highest = max(highest, seqset.Last(d.schedule.HandledAhead()))
	}

	d.mu.Unlock()

	// After a crash, the checkpoint may be at 50 and the ledger at 60. If the stream is then truncated to 55, the
	// checkpoint lies within the bounds, but the ledger would omit the new events 56 to 60 as duplicates.
	_, applied, err := d.summarizer.read()
	if err != nil {
		return Bounds{}, after, tenure.Permanent(err)
	}

	highest = max(highest, seqset.Last(applied))

	if fresh := f.freshBounds.Swap(nil); fresh != nil {
		bounds = *fresh
	} else if bounds, err = f.source.boundsOf(ctx, f.partition.ID); err != nil {
		d.setCaughtUp(false)
		return Bounds{}, after, err
	}

	switch truncated := bounds.checkEnd(highest); {
	case areOtherGenerations(f.generation, bounds.Generation):
		return bounds, after, tenure.Permanent(errRecreated)
	case truncated != nil:
		return bounds, after, truncated
	case f.generation == "" && bounds.Generation != "":
		return bounds, after, tenure.Permanent(errGainedGeneration)
	}

	// The events up to Earliest have expired, so they are nothing to do either.
	last := max(after.SequenceNumber(), bounds.Earliest.SequenceNumber())
	d.setCaughtUp(last >= bounds.Latest.SequenceNumber())

	return bounds, after, nil
}

// locate checks the bounds, if the stream has any, and moves f.after past the events that have expired.
func (f *filler[T]) locate(ctx context.Context) error {
	if f.source.Bounds == nil {
		return nil
	}

	bounds, after, err := f.checkBounds(ctx)
	if err != nil {
		return err
	}

	// Only the stream knows where an offset is. If another client has stored a wrong sequence number with it, comparing
	// that with the bounds would move us to the earliest event for no reason.
	isUpToStream := after.IsZero() || (f.source.AcceptsOffsets && after.Offset() != "")
	expired := bounds.Earliest.SequenceNumber() - max(after.SequenceNumber(), -1)
	if isUpToStream || expired <= 0 {
		return nil
	}

	f.reportExpired(expired)
	return f.add(nil, bounds.Earliest.WithGeneration(f.generation))
}

// confirmPage repeats [filler.checkPage] until the bounds arrive. If a failure dropped the page, a rate limit that
// always rejects the second of two requests would let no event through.
func (f *filler[T]) confirmPage(ctx context.Context, page *Page[T]) error {
	for {
		err := f.whileThrottled(ctx, func() error { return f.checkPage(ctx, page) })
		if err == nil || len(page.Events) == 0 {
			return err
		}

		f.delivery.streamFailed()
		if err := f.retries.await(ctx, err); err != nil {
			return err
		}
	}
}

// checkPage checks the bounds after a page has arrived, and before it is used. It may raise the page's Expired.
func (f *filler[T]) checkPage(ctx context.Context, page *Page[T]) error {
	end := page.end()
	isIdle := len(page.Events) == 0 && (end.IsZero() || end.WithGeneration(f.generation) == f.after)

	switch {
	case isIdle:
		// If events have expired, locate moves the position, and the reader has to follow.
		before := f.after
		if err := f.locate(ctx); err != nil || f.after == before {
			return err
		}

		return errReopen

	case f.source.Bounds == nil, f.source.ChecksGeneration:
		return nil
	}

	// If the partition was recreated and has grown past our position since the last read, these events are the new
	// generation's. Stamped with the old one, they would be applied again when the partition restarts.
	bounds, after, err := f.checkBounds(ctx)
	if err != nil {
		return err
	}

	// Retention has overtaken a slow reader. In a stream that is not dense, the missing numbers may never have been used.
	if f.source.Dense && after.HasSequenceNumber() && len(page.Events) > 0 {
		lastExpired := min(bounds.Earliest.SequenceNumber(), page.Events[0].Position.SequenceNumber()-1)
		page.Expired = max(page.Expired, lastExpired-after.SequenceNumber())
	}

	// The page may have waited for these bounds through an outage, in which the stream has lost some of its events.
	return bounds.checkEnd(end.SequenceNumber())
}

const (
	// boundsInterval is how often the bounds are checked, whatever the reader and the handler are doing.
	boundsInterval = 30 * time.Second

	// blockedAfter is how long Open or Read may take at first, while the partition has later events.
	blockedAfter = time.Minute

	// maxBlockedAfter is how far that limit doubles, and so about how late a partition can resume after an outage.
	maxBlockedAfter = 4 * time.Minute
)

var errBlocked = errors.New("the reader is blocked")

// streamCall is a call of Open or Read that is in progress.
type streamCall struct {
	limit  time.Duration           // see blockedAfter
	cancel context.CancelCauseFunc // of its reader
}

// watchBounds runs until ctx is canceled, or the partition is recreated or truncated. It also cancels a reader that
// stays blocked although there are events for it, as after a connection was silently dropped.
func (f *filler[T]) watchBounds(ctx context.Context) error {
	var previous, behind *streamCall
	var behindSince time.Time
	var requested time.Duration // by the last error
	var took time.Duration      // by the last check that has succeeded

	for {
		// Until the member is ready, the bounds may be its only proof that the partition is idle. But if a thousand
		// partitions queue for a quota, and each rejoined the queue after 5 s, some would always time out and lack it.
		interval := boundsInterval
		if !f.delivery.run.HasBeenReady() {
			interval = min(settleTime+took, boundsInterval)
		}

		if err := retry.Sleep(ctx, requested+interval); err != nil {
			return err
		}

		call := f.call.Load()
		isWaiting := call != nil && call == previous
		previous = call

		// An event hub needs no request while its events flow: its reader notices all that can happen to it.
		isFlowing := f.neverTruncated && f.source.ChecksGeneration && !isWaiting
		if isFlowing && f.delivery.run.HasBeenReady() {
			continue
		}

		// If we took each request that a rate limit allows, the reader would never get one.
		if f.retries.isThrottled.Load() {
			continue
		}

		var bounds Bounds
		var after tenure.Position
		asked := time.Now()
		err := protect(func() (err error) {
			bounds, after, err = f.checkBounds(ctx)
			return err
		})
		if err == nil {
			took = time.Since(asked)
		}

		_, requested = retry.ClassOf(err)

		// If the bounds fail too, the network may be dropping all packets. Only the attempt to replace the reader reports
		// that.
		last := max(after.SequenceNumber(), bounds.Earliest.SequenceNumber())
		isBehind := after.HasSequenceNumber() && last < bounds.Latest.SequenceNumber()
		evidence := cmp.Or(err, fmt.Errorf("the partition ends at %d", bounds.Latest.SequenceNumber()))

		switch {
		case endsRun(f.partition, err):
			return err
		case requested > 0:
			// A rate limit says nothing about the reader.
		case isWaiting && err == nil && !isBehind:
			// The reader has nothing to do, so its earlier failures no longer matter.
			f.delivery.reportReading(driver.FailureReport{})
			behind = nil
		case call == nil || (err == nil && !isBehind):
			behind = nil
		case call != behind:
			// If the time counted from the start of the call, the first event after a quiet hour would look overdue.
			behind = call
			behindSince = time.Now()
		case time.Since(behindSince) >= call.limit:
			call.cancel(fmt.Errorf("%w after %v for %v: %w", errBlocked, after, call.limit, evidence))
		}
	}
}
