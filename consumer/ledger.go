package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/retry"
)

// Ledger is a destination that records, atomically with the effects, which events of one partition it has applied.
// Package exactlyonce implements it for Postgres.
//
// The ledger is the source of truth. Each checkpoint carries a summary of its [Record]. If a later record with the same
// ID lacks some of those events, for example after a restore from a backup, the consumer logs a warning, rewinds, and
// delivers them again. So it does with the events that were skipped since the backup, but not with those that an
// operator's reset moved past.
type Ledger[T any] interface {
	// Forget removes the sequence numbers above after from the partition's records of all generations, so that events
	// with those numbers are applied again. It is called before Resume, if an operator has asked for it. It must do
	// nothing if it has carried out the same request before: a former owner can repeat it at any time.
	Forget(ctx context.Context, request string, after int64) error

	// Resume is called before any event. A partition has one record for each generation of its stream (see
	// [Bounds].Generation), and Resume chooses the one in which all of this ledger's events are recorded:
	//
	//   - If generation is empty, the partition's newest record. The events then get that record's generation.
	//   - If adopt is set and the only record has the empty generation, that one, which it renames. The stream has begun
	//     to state a generation, and its events are the same.
	//   - Otherwise the record of that generation.
	//
	// It creates the record if there is none. All that must be atomic, even against a former owner's late call: if two
	// records held the same events, each would let them be applied once.
	//
	// A drain cancels ctx. After an error, the partition restarts with exponential backoff.
	Resume(ctx context.Context, generation string, adopt bool) error

	// Apply is like the function of [Batch], but must omit the events that are already recorded. With
	// [Options].Concurrency, it is called concurrently. To report the omitted events, call [Partition.CountDuplicates].
	Apply(ctx context.Context, events []Event[T]) error

	// Record returns everything that this ledger has read from its record or committed to it, even if the record has
	// since lost some of it. It is called for each checkpoint, possibly concurrently with other methods, and must not
	// block.
	Record() Record

	// Verify checks that the record has lost nothing. It is called after each CheckpointInterval without a successful
	// Apply, and never concurrently with Apply. A drain cancels ctx. Errors other than [ErrLedgerChanged] are only
	// logged.
	Verify(ctx context.Context) error

	// Close is always called, after all other calls have returned. Its error is only logged.
	Close() error
}

// Record is what a [Ledger] has recorded for one generation of a partition.
type Record struct {
	// ID identifies the destination, and must survive a restore from a backup. If it differs from the ID in the
	// checkpoint, the consumer treats it as a different destination: it logs a warning and does not rewind. If you
	// switch back to a previous destination, the consumer redelivers the events that this destination has lost, and
	// those that were applied elsewhere in the meantime.
	ID string

	// Name distinguishes several records of a partition in one destination. A new name is treated like a new ID, except
	// that no events are redelivered if a former name comes back: their effects are already in the destination.
	Name string

	// Generation is the stream generation of the events.
	Generation string

	// Applied holds the sequence numbers of the applied events, as ascending, disjoint ranges. Record each event
	// together with its [Event].Gap, or every gap starts a new range.
	Applied []Range
}

// Range is an inclusive range of sequence numbers.
type Range struct{ From, To int64 }

// ErrLedgerChanged is returned by [Ledger].Apply and Verify if the record has lost events, or has another ID or
// generation. It does not count as a failure of the event: the consumer closes the ledger, opens a new one, and
// resumes.
var ErrLedgerChanged = errors.New("the ledger's record has changed")

// WithLedger returns a handler that opens a ledger for each partition that the process acquires. size and wait are as
// for [Batch]. The context passed to open is valid for the lifetime of the ledger. If open fails, the partition
// restarts with exponential backoff.
func WithLedger[T any](
	size int, wait time.Duration, open func(ctx context.Context, p *Partition) (Ledger[T], error),
) Handler[T] {
	return Handler[T]{size: size, wait: wait, openLedger: open}
}

// maxLedgerChanges is how many ledgers in a row may report a change before any Apply or Verify succeeds.
const maxLedgerChanges = 5

// verificationState schedules [Ledger].Verify. Without it, a partition that has no new events would not notice that its
// ledger was restored. delivery.mu guards it.
type verificationState struct {
	dueAt     time.Time // zero without a ledger; each successful Apply postpones it
	hasPassed bool      // a Verify has succeeded
}

// intoLedgers delivers the partition's events to a ledger. Whenever that reports a change, it stores the progress, and
// starts a new delivery with a new ledger, which rewinds if events were lost (rewind.go).
func (o *ownership[T]) intoLedgers(stored driver.Progress, from origin) error {
	backoff := retry.NewBackoff(100*time.Millisecond, 10*time.Second)
	var changes int

	for {
		d := o.newDelivery(stored, from)
		err := d.intoLedger()
		if !errors.Is(err, ErrLedgerChanged) || o.stopping.Err() != nil {
			return err
		}

		// If each new ledger reports a change before it has ever worked, the partition must fail instead of looping.
		if hasWorked := d.progress.handled > 0 || d.verification.hasPassed; hasWorked {
			changes = 0
			backoff.Reset()
		}

		changes++
		if changes == maxLedgerChanges {
			return fmt.Errorf("the ledger changed %d times in a row: %w", changes, err)
		}

		o.log.Warn("ledger has changed, resuming from its record", zap.Error(err))

		// The next ledger is compared with the checkpoint's summary, which must include all that this one has applied.
		if err := d.save(); err != nil {
			return err
		}

		stored = d.progress.stored
		from.progress = d.safeProgress()
		if backoff.Wait(o.stopping) != nil {
			return nil //nolint:nilerr // The partition drains.
		}
	}
}

// intoLedger delivers the partition's events to a new ledger.
func (d *delivery[T]) intoLedger() error {
	defer func() {
		if d.ledger != nil {
			d.summarizer.detach()
			d.ownership.closeLedger(d.ledger)
		}
	}()

	err := d.ownership.invoke("open the ledger", func() error {
		ledger, err := d.ownership.handler.openLedger(d.owned, d.partition)
		switch {
		case err != nil:
			return err
		case ledger == nil:
			return errors.New("got neither a ledger nor an error")
		}

		// The ledgers of package exactlyonce stop waiting for a connection when a drain begins. They apply the stall limit
		// themselves, once that wait is over.
		if drainable, ok := ledger.(driver.Ledger); ok {
			drainable.Attach(driver.LedgerOwner{Draining: d.stopping.Done(), StallLimit: d.options.StallLimit})
			d.callLimit += stall.LedgerLimit(d.options.StallLimit)
		}

		d.ledger = ledger
		return nil
	})

	if err == nil {
		err = d.resume()
	}

	switch {
	case d.stopping.Err() != nil:
		// A drain cancels Resume, whose error is then no failure.
		return nil
	case err != nil:
		return err
	}

	d.verification.dueAt = time.Now().Add(d.options.CheckpointInterval)
	return d.deliver(d.apply)
}

// apply is the handler function of a delivery with a ledger.
func (d *delivery[T]) apply(ctx context.Context, events []Event[T]) error {
	if err := d.ledger.Apply(ctx, events); err != nil {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	d.verification.dueAt = time.Now().Add(d.options.CheckpointInterval)
	return nil
}

// isVerifyDue reports whether the delivery has a ledger that has been idle for a CheckpointInterval. The caller holds
// d.mu.
func (d *delivery[T]) isVerifyDue(now time.Time) bool {
	return d.ledger != nil && d.calls.callers == 0 && !now.Before(d.verification.dueAt)
}

// verify asks the ledger of an idle partition to check its record.
func (d *delivery[T]) verify() error {
	err := d.ownership.invoke("verify the ledger", func() error { return d.ledger.Verify(d.stopping) })
	if errors.Is(err, ErrLedgerChanged) || errors.Is(err, errPanic) {
		return err
	}

	if err != nil && d.stopping.Err() == nil {
		d.log.Warn("verifying the ledger failed (will retry)", zap.Error(err))
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if err == nil {
		d.verification.hasPassed = true
	}

	_, requested := retry.ClassOf(err)
	d.verification.dueAt = time.Now().Add(max(d.options.CheckpointInterval, requested))
	return nil
}
