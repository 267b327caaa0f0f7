package exactlyonce

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Events returns a handler for [consumer.New] that applies each event to the database exactly once. It calls apply with
// a transaction and the events of a batch that are not yet applied, and commits if apply returns nil.
//
// size and wait are as for [consumer.Batch]: a batch holds up to size events of one partition, and waits at most wait
// to fill. 100 and 5 ms suit most programs. A failed batch is rolled back and split in half until the failing event is
// isolated. Only that event is retried with backoff, or skipped ([consumer.Options].SkipAfter).
//
// The group and the partition identify the record in the database. So groups that share its tables need different
// names, even if they use different etcd clusters or prefixes. To change a group's name, or the host name of its event
// hub, follow docs/operations/rename-group.md. A partition without a record keeps failing while the database has
// its generation under a name that differs only in the namespace.
//
// Events need increasing sequence numbers. Gaps are fine, but the missing numbers are recorded as applied, so an event
// that later arrives with one of them is dropped.
//
// After the database is restored from a backup, the consumer automatically rewinds and reapplies the lost events.
//
// apply is called concurrently for different partitions, and with [consumer.Options].Concurrency also within a
// partition. Calls that change the same rows should do so in the same order. Otherwise they deadlock, and Postgres
// aborts one after a second. After repeated deadlocks, the process logs a warning and serializes the calls on db for a
// minute.
//
// See the package documentation for the rules on transactions and errors.
func Events[Tx, T any](
	db *Database[Tx], size int, wait time.Duration,
	apply func(ctx context.Context, tx Tx, events []consumer.Event[T]) error,
) consumer.Handler[T] {
	if db == nil || apply == nil {
		return consumer.Handler[T]{} // consumer.New rejects it.
	}

	open := func(_ context.Context, p *consumer.Partition) (driver.EventLedger[consumer.Event[T]], error) {
		return newEventLedger(db, p, apply), nil
	}

	return consumer.WithLedger(size, wait, open)
}

// eventLedger is the [driver.EventLedger] of an owned partition.
type eventLedger[Tx, T any] struct {
	db        *Database[Tx]
	apply     func(ctx context.Context, tx Tx, events []consumer.Event[T]) error
	partition *consumer.Partition
	owner     driver.LedgerOwner // see Attach

	// See [driver.EventLedger].Resume. After a restore, a later epoch may have to rename the record.
	adopts bool

	countDuplicates func(events int)
	logDuplicates   sync.Once

	// lock guards the fields below. It is a semaphore because it is held during a takeover, but not while apply runs.
	lock    *semaphore.Weighted
	epoch   *epoch // nil if the next call must start one
	changed error  // why the ledger is no longer usable

	// What the ledger has read and committed. Writers hold mu too, so Record need not wait for a takeover.
	mu       sync.Mutex
	key      recordKey
	identity string // of the tables, empty until it is read
	applied  []seqset.Range
}

func newEventLedger[Tx, T any](
	db *Database[Tx], p *consumer.Partition,
	apply func(ctx context.Context, tx Tx, events []consumer.Event[T]) error,
) *eventLedger[Tx, T] {
	return &eventLedger[Tx, T]{
		db:              db,
		apply:           apply,
		partition:       p,
		countDuplicates: p.CountDuplicates,
		lock:            semaphore.NewWeighted(1),
		key:             recordKey{group: p.Group.String(), partition: p.ID},
	}
}

// Attach implements [driver.Ledger].
func (l *eventLedger[Tx, T]) Attach(owner driver.LedgerOwner) { l.owner = owner }

// Resume implements [driver.EventLedger].
func (l *eventLedger[Tx, T]) Resume(ctx context.Context, generation string, adopt bool) error {
	l.key.generation = generation
	l.adopts = adopt

	return l.db.retry(ctx, l.partition.Logger(), causeOf, func() error { return l.beginEpoch(ctx) })
}

// beginEpoch takes over the record, which must still contain all events that the ledger knows to be applied. The caller
// holds l.lock, or has exclusive access.
func (l *eventLedger[Tx, T]) beginEpoch(ctx context.Context) error {
	l.epoch = nil
	if l.changed != nil {
		return l.changed
	}

	begun, err := l.db.beginEpoch(ctx, l.partition.Logger(), l.key, l.adopts)
	if err != nil {
		return err
	}

	applied := begun.rows[0].covers
	hasResumed := l.identity != ""

	// If the record lacks events that this ledger has read or committed, the database was restored. If we continued, the
	// checkpoint would stay past them, and they would never be applied again. So the ledger fails, and the consumer
	// rewinds.
	lost := seqset.Subtract(l.applied, applied)

	switch {
	case hasResumed && l.identity != begun.identity:
		l.changed = fmt.Errorf("%w: its tables were replaced", driver.ErrLedgerChanged)
	case hasResumed && l.key != begun.key:
		// This ledger has no generation, and another process has given the record one. It may even have begun the record of
		// a later generation, in which our numbers mean other events.
		l.changed = fmt.Errorf("%w: its generation is now %q", driver.ErrLedgerChanged, begun.key.generation)
	case len(lost) > 0:
		l.changed = fmt.Errorf("%w: it no longer has event %d", driver.ErrLedgerChanged, lost[0].From)
	default:
		l.enter(begun, slices.Clone(applied))
	}

	return l.changed
}

// enter makes an epoch the current one. The caller holds l.lock, or has exclusive access.
func (l *eventLedger[Tx, T]) enter(begun *epoch, applied []seqset.Range) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.epoch = begun
	l.key = begun.key
	l.identity = begun.identity
	l.applied = applied
}

// Record implements [driver.EventLedger].
func (l *eventLedger[Tx, T]) Record() driver.Record {
	l.mu.Lock()
	defer l.mu.Unlock()

	id := sha256.Sum256([]byte(l.identity))
	return driver.Record{
		ID:         hex.EncodeToString(id[:8]),
		Generation: l.key.generation,
		Applied:    slices.Clone(l.applied),
	}
}

// Verify implements [driver.EventLedger]. It only reads, unless the epoch's rows have changed.
func (l *eventLedger[Tx, T]) Verify(ctx context.Context) error {
	if l.lock.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}

	defer l.lock.Release(1)

	return l.db.retry(ctx, l.partition.Logger(), causeOf, func() error {
		if l.epoch != nil {
			if isIntact, err := l.db.isIntact(ctx, l.epoch); isIntact || err != nil {
				return err
			}
		}

		// The rows have changed, or there is no epoch. Only a takeover shows whether events were lost.
		return l.beginEpoch(ctx)
	})
}

// Close has nothing to release: an epoch holds no connection between calls.
func (*eventLedger[Tx, T]) Close() error { return nil }

// Apply calls the function with the events that are not yet recorded, and records them in the same transaction.
func (l *eventLedger[Tx, T]) Apply(ctx context.Context, events []consumer.Event[T]) error {
	if err := checkPositions(events); err != nil {
		// The stream is at fault, so do not skip any event.
		return tenure.Transient(err)
	}

	waiting, stop := whileWaiting(ctx, l.owner)
	defer stop()

	return l.db.retry(waiting, l.partition.Logger(), causeOf, func() error {
		next, err := l.prepare(waiting, events)
		if err != nil || len(next.events) == 0 {
			return err
		}

		// If the function panics, call rolls back and does not return. The row must still be settled.
		result := rolledBack
		defer func() { l.settle(next, result) }()

		apply := func(ctx context.Context, _ connection[Tx], tx Tx) error {
			return failIfLate(ctx, l.apply(ctx, tx, next.events))
		}

		result, err = l.db.call(ctx, waiting, l.owner.StallLimit, next.record, apply)
		return err
	})
}

// checkPositions returns an error unless sequence numbers identify the events.
func checkPositions[T any](events []consumer.Event[T]) error {
	for i, event := range events {
		if !event.Position.HasSequenceNumber() {
			return fmt.Errorf("exactlyonce: each event needs a sequence number, but one has %v: set Event.Position with "+
				"tenure.At", event.Position)
		}

		if i > 0 && event.Position.SequenceNumber() <= events[i-1].Position.SequenceNumber() {
			return fmt.Errorf("exactlyonce: sequence numbers must increase, but %d follows %d",
				event.Position.SequenceNumber(), events[i-1].Position.SequenceNumber())
		}
	}

	return nil
}

// batch is what one transaction applies and records.
type batch[T any] struct {
	epoch  *epoch
	row    *row
	events []consumer.Event[T] // not yet applied
	spans  []seqset.Range      // the events, each with the gap before it: otherwise each gap would split a range
	record statement
	covers []seqset.Range // what the statement writes to the row
}

// prepare returns the batch for the next transaction. It begins an epoch if necessary.
func (l *eventLedger[Tx, T]) prepare(ctx context.Context, events []consumer.Event[T]) (batch[T], error) {
	if err := l.lock.Acquire(ctx, 1); err != nil {
		return batch[T]{}, recordFailed("wait for the partition's record", err)
	}

	defer l.lock.Release(1)

	if l.epoch == nil {
		if err := l.beginEpoch(ctx); err != nil {
			return batch[T]{}, err
		}
	}

	// The function gets a copy, so that it can sort the events without affecting a retry.
	applied := l.applied
	isApplied := func(e consumer.Event[T]) bool { return seqset.Has(applied, e.Position.SequenceNumber()) }
	next := batch[T]{epoch: l.epoch, events: slices.DeleteFunc(slices.Clone(events), isApplied)}

	if n := len(events) - len(next.events); n > 0 {
		l.countDuplicates(n)
		l.logDuplicates.Do(func() {
			first := events[slices.IndexFunc(events, isApplied)].Position.SequenceNumber()
			l.partition.Logger().Info("omitting events that are already applied",
				zap.Int64("first_event", first), zap.Int64("last_event", applied[len(applied)-1].To))
		})
	}

	if len(next.events) == 0 {
		return next, nil
	}

	var err error
	next.row, err = l.db.takeRow(ctx, l.epoch, applied, len(next.events))
	if err != nil {
		// The epoch was replaced, has lost a connection, or is blocked. Each of these calls for a takeover.
		l.epoch = nil
		return batch[T]{}, err
	}

	for _, e := range next.events {
		number := e.Position.SequenceNumber()
		next.spans = merge(next.spans, seqset.Range{From: number - e.Gap, To: number})
	}

	next.record, next.covers = l.epoch.write(next.row, next.spans, applied)

	return next, nil
}

// settle updates the ledger with the outcome of a batch's transaction.
func (l *eventLedger[Tx, T]) settle(b batch[T], result outcome) {
	// The outcome must be recorded even if the call's context is canceled. With this context, Acquire cannot fail.
	_ = l.lock.Acquire(context.Background(), 1)
	defer l.lock.Release(1)

	switch result {
	case committed:
		b.row.version++
		b.row.covers = b.covers
		b.epoch.free = append(b.epoch.free, b.row)
		l.addApplied(b)

	case rolledBack:
		b.epoch.free = append(b.epoch.free, b.row)

	case unknown:
		// If the connection broke only for this process, Postgres keeps the transaction and its locks. Were the epoch to
		// continue on another row, the retry would wait for the function's own rows, and nothing would end that wait.
		if l.epoch == b.epoch {
			l.epoch = nil
		}
	}
}

// addApplied adds a committed batch to what the ledger knows. The caller holds l.lock.
func (l *eventLedger[Tx, T]) addApplied(b batch[T]) {
	// If a later epoch has begun, it has waited for this commit, and must have read these events. If it has not, a restore
	// has lost them. Ending that epoch makes the next call begin another one, which detects the loss.
	if b.epoch != l.epoch && len(seqset.Subtract(b.spans, l.applied)) > 0 {
		l.epoch = nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.applied = merge(l.applied, b.spans...)
}
