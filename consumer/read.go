package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/retry"
)

// errReopen replaces the reader without counting as a failure.
var errReopen = errors.New("the reader must start at another position, or has requested too much")

// filler reads pages into the buffer of a delivery, for as long as that runs. A reader that fails is replaced, whatever
// the handler is doing.
//
// Before it opens a reader, the filler waits for room in the buffer (delivery_buffer.go), and compares its position
// with the stream's bounds (read_watch.go). It checks each page, and passes the events to the scheduler (read_page.go).
// A second goroutine checks the bounds on a timer.
type filler[T any] struct {
	// Dependencies, which never change.
	delivery  *delivery[T]
	stream    Stream[T]
	source    *Source
	partition *Partition
	log       *zap.Logger

	// What the run knows of its stream, which never changes either.
	generation     string
	neverTruncated bool

	// after is where the next page begins. Only the filler's goroutine changes it, and does so under the delivery's
	// mutex, because [filler.watchBounds] reads it too.
	after tenure.Position

	call        atomic.Pointer[streamCall] // nil unless the filler is waiting for the stream
	freshBounds atomic.Pointer[Bounds]     // the origin's, until they have saved the first check its request

	// Only the filler's goroutine uses these.
	retries   *readRetries
	callLimit time.Duration // see blockedAfter
	started   bool          // a page has arrived
	rereadAt  time.Time     // when an event that could not be decoded is due

	// hasGoneBack is set from a start before the group's last position until the next event. Whatever the reader finds
	// expired there may have been handled long ago.
	hasGoneBack bool
}

// startReading fills the buffer until ctx is canceled, or ends the delivery with an error.
func (d *delivery[T]) startReading(ctx context.Context) {
	source := &d.consumer.source
	bounds := d.origin.bounds
	f := &filler[T]{
		delivery:  d,
		stream:    d.ownership.stream,
		source:    source,
		partition: d.partition,
		log:       d.log,

		generation:     d.start.Generation(),
		neverTruncated: bounds.NeverTruncated,

		after:     d.start.Position,
		retries:   newReadRetries(d.partition, d.reportReading),
		callLimit: blockedAfter,

		// With bounds, the origin is already past the events that have expired.
		hasGoneBack: d.origin.isReset && source.Bounds == nil,
	}

	// A ledger's record was read after these bounds, and a former owner may have applied later events in between.
	if d.ledger == nil {
		f.freshBounds.Store(&bounds)
	}

	// Once the reader has ended, the bounds are still watched while the buffered events are handled.
	reading, stopReading := context.WithCancel(ctx)
	ended := func(of context.Context) func(error) {
		return func(err error) {
			// An error after a drain has begun is no failure. But a reason to pause the partition still counts, because
			// the next owner might not find it.
			hasFailed := of.Err() == nil || pauseReason(d.partition, err) != ""
			stopReading()

			if hasFailed {
				d.readFailed(readError(err))
			}
		}
	}

	d.consumer.detach(func() error { return f.fill(reading) }, ended(reading))
	if source.Bounds != nil {
		d.consumer.detach(func() error { return f.watchBounds(ctx) }, ended(ctx))
	}
}

// readError names the stream in an error, because the member logs any error of a run as "handler failed".
func readError(err error) error {
	if err == nil {
		return nil
	}

	return fmt.Errorf("reading the stream failed: %w", err)
}

// readFailed makes the delivery fail once the buffered events are handled. If it dropped them, a persistent error at
// one position would abort every run before the handler got there.
func (d *delivery[T]) readFailed(err error) {
	// The pause is written now, not after the calls in progress. They may take minutes, and if the process crashed in
	// the meantime, a truncated stream could grow back before the next owner looks at it.
	isPaused := d.ownership.pauseIfNeeded(err)

	var events int
	d.mu.Lock()
	switch {
	case d.isClosed():
	case errors.Is(err, ErrTakenOver), isPaused:
		// These do drop the buffered events: another reader is processing them, or an operator has to decide.
		d.enter(phaseFinishing, err)
	case errors.Is(err, errGainedGeneration):
		// The next run reads the same events. If we waited for one that keeps failing, the generation would not be stored.
		d.enter(phaseFinishing, err)
	case d.buffer.readErr == nil:
		d.buffer.readErr = err
		events, _ = d.schedule.Usage()
	}

	d.mu.Unlock()

	if events > 0 {
		d.log.Warn("reading failed, restarting after the buffered events", zap.Int("events", events), zap.Error(err))
	}

	signal(d.changed)
}

// reportReading replaces what the delivery reports about its reader. Any goroutine may call it.
func (d *delivery[T]) reportReading(report driver.FailureReport) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.failures.reading = report
	signal(d.changed)
}

// fill reads pages, and replaces each reader that fails, until an error ends the run.
func (f *filler[T]) fill(ctx context.Context) error {
	for {
		err := protect(func() error { return f.readFromOne(ctx) })

		switch {
		case errors.Is(err, errReopen) && ctx.Err() == nil:
			f.log.Debug("opening another reader", zap.Stringer("position", f.after))
			continue
		case errors.Is(err, errBlocked):
			// The last numbers of a partition may be no events, so the reader may be right to wait.
			f.callLimit = min(2*f.callLimit, maxBlockedAfter)
		}

		f.delivery.streamFailed()
		if err := f.retries.await(ctx, err); err != nil {
			return err
		}
	}
}

// readFromOne opens a reader once the buffer has room, and reads from it until that fails.
func (f *filler[T]) readFromOne(ctx context.Context) error {
	if err := retry.Sleep(ctx, time.Until(f.rereadAt)); err != nil {
		return err
	}

	defer f.retries.beginAttempt(f.source.Bounds != nil)()

	limit, err := f.awaitRoom(ctx)
	if err != nil {
		return err
	}

	if err := f.whileThrottled(ctx, func() error { return f.locate(ctx) }); err != nil {
		return err
	}

	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer f.delivery.consumer.hung.Watch(reading, "a reader of the stream")()

	err = f.readPages(reading, cancel, limit)

	// If watchBounds has stopped the reader, err only says that its context is canceled.
	if cause := context.Cause(reading); errors.Is(cause, errBlocked) && pauseReason(f.partition, err) == "" {
		return cause
	}

	return err
}

// readPages opens a reader, and reads from it until that fails. limit is for the first read.
func (f *filler[T]) readPages(ctx context.Context, cancel context.CancelCauseFunc, limit int) error {
	var reader Reader[T]
	err := f.whileThrottled(ctx, func() (err error) {
		defer f.beginCall(cancel)()

		reader, err = f.stream.Open(ctx, f.partition, f.after)
		return err
	})
	if err != nil {
		return fmt.Errorf("open a reader: %w", err)
	}

	defer func() {
		if err := reader.Close(); err != nil {
			f.log.Debug("closing the reader failed", zap.Error(err))
		}
	}()

	for isFirst := true; ; isFirst = false {
		var page Page[T]
		err := f.whileThrottled(ctx, func() (err error) {
			defer f.beginCall(cancel)()

			page, err = f.read(ctx, reader, limit)
			return err
		})
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}

		if err := f.confirmPage(ctx, &page); err != nil {
			return err
		}

		// A reader can report its start position in an empty first page, before it connects. If that reset the count of
		// failures, a reader that never connects would never be reported.
		reportsStart := isFirst && len(page.Events) == 0
		if !reportsStart {
			f.retries.succeeded()
			f.callLimit = blockedAfter
			f.delivery.setCaughtUp(len(page.Events) == 0)
		}

		if err := f.put(ctx, page, reportsStart); err != nil {
			return err
		}

		if limit, err = f.nextLimit(ctx, page.Requested); err != nil {
			return err
		}
	}
}

// whileThrottled is [readRetries.whileThrottled] for a running delivery. While the stream refuses requests, events may
// be piling up, so the partition no longer counts as caught up.
func (f *filler[T]) whileThrottled(ctx context.Context, request func() error) error {
	return f.retries.whileThrottled(ctx, func() error {
		err := request()
		if _, delay := retry.ClassOf(err); delay > 0 {
			f.delivery.setCaughtUp(false)
		}

		return err
	})
}

// beginCall lets [filler.watchBounds] cancel a call of the stream, until end is called.
func (f *filler[T]) beginCall(cancel context.CancelCauseFunc) (end func()) {
	f.call.Store(&streamCall{limit: f.callLimit, cancel: cancel})
	return func() { f.call.Store(nil) }
}

// read reads a page.
func (f *filler[T]) read(ctx context.Context, reader Reader[T], limit int) (Page[T], error) {
	// Unless the position can be compared with bounds, only the time shows that a reader has no events.
	if f.source.Bounds == nil || !f.after.HasSequenceNumber() {
		f.delivery.setIdleAt(time.Now().Add(idleAfter))
		defer f.delivery.setIdleAt(time.Time{})
	}

	return reader.Read(ctx, limit)
}

// nextLimit returns the limit for the next read. It does not block while requested events are in flight: they may be
// larger than expected, so they must be counted as they arrive.
func (f *filler[T]) nextLimit(ctx context.Context, requested int) (int, error) {
	if requested == 0 {
		return f.awaitRoom(ctx)
	}

	d := f.delivery
	d.mu.Lock()
	defer d.mu.Unlock()

	// The buffer is over its share, and more events are on their way. Only closing the reader stops them.
	if events, size := d.schedule.Usage(); events > 1 && size > d.share() {
		return 0, errReopen
	}

	return max(d.room(), 1), nil
}

// maxRoomWait is how long a call may be idle because the buffer has room only for a small read.
const maxRoomWait = time.Second

// awaitRoom waits until the buffer has enough room to justify a read, and returns how many events to request.
func (f *filler[T]) awaitRoom(ctx context.Context) (int, error) {
	d := f.delivery

	// Waiting for more room saves requests, but a slow key may not free any for minutes.
	var overdue <-chan time.Time
	if d.options.Concurrency > 1 {
		overdue = time.Tick(maxRoomWait)
	}

	for isOverdue := false; ; {
		d.mu.Lock()
		room := d.room()
		isWorthReading := d.isWorthReading(room) || (isOverdue && room > 0 && d.hasIdleCall())
		isRereading := d.undecodable != nil
		d.mu.Unlock()

		switch {
		case isWorthReading && isRereading:
			// If the event still cannot be decoded, all later ones would be dropped again.
			return 1, nil
		case isWorthReading:
			return room, nil
		}

		// A batch may have begun to wait for more events while there was room, and the share may have shrunk since. No
		// more events will come, so the loop must start that batch.
		if room == 0 && d.ownership.handler.wait > 0 {
			signal(d.changed)
		}

		select {
		case <-d.roomFreed:
		case <-overdue:
			isOverdue = true
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}
