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

// WithLedger returns a handler that opens a ledger for each partition that the process acquires. size and wait are as
// for [Batch]. The context passed to open is valid for the lifetime of the ledger. If open fails, the partition
// restarts with exponential backoff.
//
// Programs use package exactlyonce.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func WithLedger[T any](
	size int, wait time.Duration, open func(ctx context.Context, p *Partition) (driver.EventLedger[Event[T]], error),
) Handler[T] {
	return Handler[T]{size: size, wait: wait, openLedger: open}
}

// maxLedgerChanges is how many ledgers in a row may report a change before any Apply or Verify succeeds.
const maxLedgerChanges = 5

// verificationState schedules [driver.EventLedger].Verify. Without it, a partition that has no new events would not
// notice that its ledger was restored. delivery.mu guards it.
type verificationState struct {
	dueAt     time.Time // zero without a ledger; each successful Apply postpones it
	hasPassed bool      // a Verify has succeeded
}

// intoLedgers delivers the partition's events to a ledger. Whenever that reports a change, it stores the progress, and
// starts a new delivery with a new ledger, which rewinds if events were lost (ledger_rewind.go).
func (o *ownership[T]) intoLedgers(stored driver.Progress) error {
	backoff := retry.NewBackoff(100*time.Millisecond, 10*time.Second)
	var changes int

	for {
		// The origin is chosen each time, because a stream in the same database has gone back with the ledger.
		d, err := o.prepare(stored, stored)
		if d == nil {
			return err
		}

		err = d.intoLedger()
		if !errors.Is(err, driver.ErrLedgerChanged) || o.stopping.Err() != nil {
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

		// The ledger stops waiting for a connection when a drain begins. It applies the stall limit itself, once that wait
		// is over.
		ledger.Attach(driver.LedgerOwner{Draining: d.stopping.Done(), StallLimit: d.options.StallLimit})
		d.callLimit += stall.LedgerLimit(d.options.StallLimit)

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
	if errors.Is(err, driver.ErrLedgerChanged) || errors.Is(err, errPanic) {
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
