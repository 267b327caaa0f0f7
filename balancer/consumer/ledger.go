package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/seam"
)

// Ledger is a destination that records, atomically with the effects, which events of one partition it has applied.
// Package exactlyonce implements it for Postgres. Because the record can be restored from a backup, the ledger has the
// last word on where reading resumes.
type Ledger[T any] interface {
	// Resume is called first, with the stored checkpoint and the version that was stored with it. The checkpoint is zero
	// if there is none, and the version is empty after a reset, or if no ledger has written the checkpoint.
	//
	// It returns the zero position to continue at the checkpoint. Any other result rewinds: the consumer forgets which
	// later events were processed, stores the result with the current Version, and reads the events after it. That can be
	// the checkpoint itself, if the record lacks only events that were processed ahead of it.
	//
	// A drain cancels ctx. After an error, the partition restarts with exponential backoff.
	Resume(ctx context.Context, checkpoint tenure.Position, version string) (rewindTo tenure.Position, err error)

	// Apply is like the function of [Batch]. With [Options].Concurrency, it is called concurrently.
	Apply(ctx context.Context, events []Event[T]) error

	// Version returns the version of the record, which is stored with each checkpoint. It is called after each successful
	// Apply and after a rewind, possibly during other calls of Apply, and must not block.
	Version() string

	// Verify checks that the record has not changed. It is called every CheckpointInterval while no Apply succeeds, and
	// never during one. A drain cancels ctx. Errors other than [ErrLedgerChanged] are only logged.
	Verify(ctx context.Context) error

	// Close is always called, after all other calls have returned. Its error is only logged.
	Close() error
}

// ErrLedgerChanged is returned by [Ledger].Apply and Verify if the record is not what the ledger last read or wrote. It
// is not a failure of the event: the consumer closes the ledger, opens another one, and resumes with that.
var ErrLedgerChanged = errors.New("the ledger's record has changed")

// WithLedger returns a handler that opens a ledger for each partition that the process acquires. size and wait are
// those of [Batch]. The context of open lasts as long as the ledger. If open fails, the partition restarts with
// exponential backoff.
func WithLedger[T any](
	size int, wait time.Duration, open func(ctx context.Context, p *Partition) (Ledger[T], error),
) Handler[T] {
	return Handler[T]{size: size, wait: wait, openLedger: open}
}

// maxLedgerChanges is how many ledgers in a row may report a change before any Apply or Verify succeeds.
const maxLedgerChanges = 5

// intoLedgers delivers the partition's events to one ledger after the other, for as long as they report changes.
func (o *ownership[T]) intoLedgers(start seam.Progress) error {
	pause := backoff.New(100*time.Millisecond, 10*time.Second)
	for changes := 1; ; changes++ {
		d := o.newDelivery(start)
		err := d.intoLedger()
		if !errors.Is(err, ErrLedgerChanged) || o.stopping.Err() != nil {
			return err
		}
		if d.handled > 0 || d.verified {
			changes = 1
			pause.Reset()
		}
		if changes == maxLedgerChanges {
			return fmt.Errorf("%d ledgers in a row did not work: %w", changes, err)
		}
		o.log.Warn("ledger has changed, resuming from its record", zap.Error(err))
		if err := d.save(); err != nil { // The next ledger must learn of all that this one has applied.
			return err
		}
		if start = d.progress(); pause.Wait(o.stopping) != nil {
			return nil //nolint:nilerr // The partition drains.
		}
	}
}

// intoLedger delivers the partition's events to a new ledger.
func (d *delivery[T]) intoLedger() error {
	defer func() {
		if d.ledger != nil {
			d.close("ledger", d.ledger.Close)
		}
	}()
	err := d.guard("open the ledger", func() error {
		ledger, err := d.handler.openLedger(d.owned, d.partition)
		switch {
		case err != nil:
			return err
		case ledger == nil:
			return errors.New("got neither a ledger nor an error")
		}
		d.ledger = ledger
		return nil
	})
	if err == nil {
		err = d.resume()
	}
	switch {
	case d.stopping.Err() != nil:
		return nil
	case err != nil:
		return err
	}
	d.verifyBy = time.Now().Add(d.options.CheckpointInterval)
	return d.deliver(d.apply)
}

// resume asks the ledger whether to rewind, and stores the new checkpoint.
func (d *delivery[T]) resume() error {
	from := d.start
	err := d.guard("resume the ledger", func() error {
		at, err := d.ledger.Resume(d.stopping, d.start.Position, d.start.Ledger)
		if err != nil || at.IsZero() {
			return err
		}
		from = seam.Progress{Position: at, Ledger: d.ledger.Version()}
		return nil
	})
	if err != nil {
		return err
	}
	if from != d.start {
		if err := d.run.Checkpoint(func() seam.Progress { return from }); err != nil {
			return fmt.Errorf("rewind to %v: %w", from.Position, err)
		}
		d.log.Info("ledger has rewound the partition",
			zap.Int64("checkpoint", d.start.SequenceNumber()), zap.Stringer("position", from.Position))
	}
	d.start, d.version = from, from.Ledger
	return nil
}

// apply records the ledger's version before the events count as processed. So the version of a checkpoint is never
// older than the effects that it covers.
func (d *delivery[T]) apply(ctx context.Context, events []Event[T]) error {
	if err := d.ledger.Apply(ctx, events); err != nil {
		return err
	}
	d.versioning.Lock()
	defer d.versioning.Unlock()
	version := d.ledger.Version()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.version, d.verifyBy = version, time.Now().Add(d.options.CheckpointInterval)
	return nil
}

// verify lets the ledger of a partition without progress check its record.
func (d *delivery[T]) verify() error {
	err := d.guard("verify the ledger", func() error { return d.ledger.Verify(d.stopping) })
	if errors.Is(err, ErrLedgerChanged) || errors.Is(err, errPanic) {
		return err
	}
	if err != nil && d.stopping.Err() == nil {
		d.log.Warn("verifying the ledger failed (will retry)", zap.Error(err))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.verified, d.verifyBy = d.verified || err == nil, time.Now().Add(d.options.CheckpointInterval)
	return nil
}
