package consumer

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/retry"
)

// Reading stops at an event that cannot be decoded. Its key is unknown, so no later event may pass it. And only another
// read can fix it, as when a schema registry is back, so it never enters the scheduler.
//
// The filler adds the events before it, and hands it to the delivery's task. That counts the failure, and may skip the
// event: unlike the filler, the task is waited for, as OnSkip must be. After a skip, the filler continues with the same
// page. Otherwise it drops the rest, and opens another reader when the retry is due.

// undecodable is the event at which reading has stopped. delivery.mu guards it.
type undecodable[T any] struct {
	event    Event[T] // as it was last read
	attempts int
	report   driver.FailureReport // of the reads that the task has counted

	// verdict is nil unless the filler is waiting for the task. It receives when to read again, or zero after a skip.
	verdict chan time.Time
}

func (u *undecodable[T]) number() int64 { return u.event.Position.SequenceNumber() }

// addPage adds the events of a page, as far as they can be decoded or skipped.
func (f *filler[T]) addPage(ctx context.Context, events []Event[T], end tenure.Position) error {
	for {
		at := slices.IndexFunc(events, func(e Event[T]) bool { return e.Err != nil })
		if at < 0 {
			return f.add(events, end)
		}

		if err := f.add(events[:at], f.before(events, at)); err != nil {
			return err
		}

		if err := f.pass(ctx, events[at], end); err != nil {
			return err
		}

		events = events[at+1:]
	}
}

// before returns the position from which a new reader would start with the event at an index of a page.
func (f *filler[T]) before(events []Event[T], at int) tenure.Position {
	previous := events[at].Position.SequenceNumber() - 1

	switch {
	case at > 0:
		return events[at-1].Position.WithGeneration(f.generation)
	case !f.after.HasSequenceNumber():
		// The reader has started at an offset, or at "latest", which a new one would resolve to a later event.
		return tenure.At(previous).WithOffset(f.after.Offset()).WithGeneration(f.generation)
	case f.after.SequenceNumber() < previous:
		// If the missing events have expired, each new reader would report them again.
		return tenure.At(previous).WithGeneration(f.generation)
	}

	return f.after
}

// pass returns nil once an undecodable event is out of the way, and errReopen if it must be read again. end is that of
// its page.
func (f *filler[T]) pass(ctx context.Context, e Event[T], end tenure.Position) error {
	d := f.delivery
	number := e.Position.SequenceNumber()

	// If the record cannot be read, the next checkpoint fails the run.
	_, applied, _ := d.summarizer.read()
	verdict := make(chan time.Time, 1)

	d.mu.Lock()
	f.complete(&e)
	d.consumer.lastRead.Store(f.partition.ID, e.Position)
	d.buffer.highest = max(d.buffer.highest, end.SequenceNumber())

	// An earlier owner could decode the event and has handled it, or has skipped it.
	if seqset.Has(applied, number) || seqset.Has(d.schedule.HandledAhead(), number) {
		verdict <- time.Time{}
	} else {
		d.undecodable = cmp.Or(d.undecodable, new(undecodable[T]))
		d.undecodable.event = e
		d.undecodable.verdict = verdict
		signal(d.changed)
	}

	d.mu.Unlock()

	select {
	case f.rereadAt = <-verdict:
	case <-ctx.Done():
		return ctx.Err()
	}

	if !f.rereadAt.IsZero() {
		return errReopen
	}

	// The event exists, so the next one must not report it as its Gap.
	d.mu.Lock()
	d.buffer.lastEvent = e.Position
	d.mu.Unlock()

	return f.add(nil, e.Position)
}

// forgetUndecodable ends the report of an event that the stream no longer has.
func (d *delivery[T]) forgetUndecodable() {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.undecodable != nil {
		d.undecodable = nil
		signal(d.changed)
	}
}

// isUndecodableDue reports whether the filler is waiting for [delivery.undecodableFailed]. Without concurrency, the
// checkpoint has no list, and can cover an event only after all earlier ones. The caller holds d.mu.
func (d *delivery[T]) isUndecodableDue() bool {
	events, _ := d.schedule.Usage()
	mayBeCovered := d.options.Concurrency > 1 || events == 0

	return d.undecodable != nil && d.undecodable.verdict != nil && mayBeCovered
}

// undecodableFailed is [delivery.callFailed] for the latest read of an undecodable event.
func (d *delivery[T]) undecodableFailed() error {
	d.mu.Lock()
	u := d.undecodable
	event := u.event
	verdict := u.verdict
	u.verdict = nil
	d.mu.Unlock()

	d.consumer.meters.failed.Inc()

	// While the filler waits for the verdict, only this goroutine uses u.attempts.
	cause := d.excuse(event.Err)
	class, delay := retry.ClassOf(cause)
	if class != retry.Transient {
		u.attempts++
		event.Attempt = u.attempts
	}

	if class != retry.Transient && d.mustSkip(class, u.attempts) {
		rejected, err := d.skipUndecodable(event, cause)
		if rejected == nil {
			// If the skip was not stored, the run is over, and the filler must not move past the event.
			if err == nil && d.owned.Err() == nil {
				verdict <- time.Time{}
			}

			return err
		}

		cause = rejected
		_, delay = retry.ClassOf(rejected)
	}

	d.logFailure(event, u.attempts, cause)
	d.prepareOperator()

	d.mu.Lock()
	defer d.mu.Unlock()

	// All keys wait, as in an outage, so the shorter delay applies.
	failures := u.report.Failures + 1
	_, wait := d.schedule.Delays(retry.WithClass(cause, class, delay), failures)
	rereadAt := time.Now().Add(wait)

	// The report has no RetryAt: the delay is not in the checkpoint, so any restart of the partition ends it.
	u.report = driver.FailureReport{Failures: failures, Err: cause, Event: event.Position}
	if d.options.Concurrency > 1 {
		u.report.Limit = groups.LimitUndecodable
	}

	verdict <- rereadAt
	return nil
}

// skipUndecodable is [delivery.skip] for an event that has never entered the scheduler.
func (d *delivery[T]) skipUndecodable(event Event[T], cause error) (rejected, err error) {
	cover := func() {
		d.schedule.EndPage(event.Position)
		d.buffer.lastEvent = event.Position
		d.undecodable = nil
	}

	// A [Loop] skips such an event while earlier ones are not acknowledged yet, so a restart reads it again. It has had
	// its OnSkip, and has its record.
	d.mu.Lock()
	wasSkipped := seqset.Has(d.window.skipped, event.Position.SequenceNumber())
	if wasSkipped {
		cover()
		d.progress.hasNewPage = true
	}

	d.mu.Unlock()

	if wasSkipped {
		return nil, nil
	}

	stopTiming := d.run.Time(driver.Timed{Began: time.Now(), Event: event.Position})
	defer stopTiming()

	return d.skip(event, cause, cover)
}
