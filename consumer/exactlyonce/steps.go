package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/cursor"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/driver"
)

// Steps returns a handler for [job.New] that processes a part in many transactions, each exactly once. It is like
// [job.Steps], but keeps the cursor in the database: step does the next piece of work in tx, advances the cursor, and
// reports whether the part is done. If it returns no error, its effects, the cursor and done are committed together,
// and the next call receives that cursor, in this process or another. The first call receives the zero value. After an
// error everything is rolled back, including changes to the cursor.
//
// The cursor is stored as JSON, with the same limits as for [job.Steps]: [job.New] rejects a type C that would not
// survive a JSON round trip, such as a struct with unexported fields. A [time.Time] is allowed, as C or as a named
// field.
//
// Unlike with [Events], a syntax error or a missing column (SQLSTATE 42601, 42703) counts as an attempt, and so
// does a statement that StallLimit interrupts.
//
// A permanently failed part continues from its committed cursor, with [job.Options].RetryFailed or after "tenure
// partition retry".
//
// If the group has run with [job.Steps] or another handler that records nothing in the database, the parts that this
// has completed stay done. Those that it has only begun fail permanently, because their cursors are not in the
// database.
//
// name, together with the job's group and the part, identifies the record in the database. Keep it stable across
// deployments: under a new name every part starts over, even if it was done. Only the database decides whether a part
// is done: after a restore from a backup the part continues from the restored cursor, and after "tenure group delete"
// it stays done.
//
// A shutdown waits for the current step, so keep steps shorter than the drain timeout. Postgres aborts a step that
// executes no statement for 10 minutes, or for the database's own idle_in_transaction_session_timeout.
//
// See the package documentation for the rules on transactions and errors.
func Steps[Tx, C any](
	db *Database[Tx], name string, step func(ctx context.Context, tx Tx, part job.Part, cursor *C) (done bool, err error),
) job.Handler {
	if db == nil || step == nil {
		return job.Handler{} // job.New rejects it.
	}

	// If JSON dropped the cursor, the first step would be committed over and over. Such a handler is passed to job.Steps
	// only so that job.New rejects it, and lists the problems.
	if len(cursor.Check[C]()) > 0 {
		return job.Steps(func(context.Context, job.Part, *C) (bool, error) { return false, errors.ErrUnsupported })
	}

	return job.WithLedger(func(_ context.Context, part job.Part) (driver.PartLedger, error) {
		return &partLedger[Tx, C]{db: db, name: name, part: part, step: step}, nil
	})
}

// partLedger is the [driver.PartLedger] of a part.
type partLedger[Tx, C any] struct {
	db   *Database[Tx]
	name string
	part job.Part
	step func(ctx context.Context, tx Tx, part job.Part, cursor *C) (done bool, err error)

	owner driver.LedgerOwner // see Attach
	epoch *partEpoch         // nil if the next step must begin one
}

// Attach implements [driver.Ledger].
func (l *partLedger[Tx, C]) Attach(owner driver.LedgerOwner) { l.owner = owner }

// partEpoch is the right to commit steps of a part. It ends when another epoch begins, in any process.
type partEpoch struct {
	id     int64 // of the row in :part
	number int64
	lock   int64  // the key of the record's advisory lock
	guard  string // the statement that begins each step

	// The row, as the epoch last read or wrote it.
	steps  int64
	cursor string // in JSON, empty before the first step
	isDone bool
}

// isPart is the condition that a row of :part matches the key in the arguments.
const isPart = `handler = $1 and consumer_group = $2 and part = $3`

func (l *partLedger[Tx, C]) key() []any { return []any{l.name, l.part.Group.String(), l.part.ID} }

// Step commits the next step, unless the part is recorded as done.
func (l *partLedger[Tx, C]) Step(ctx context.Context) (done bool, progress string, err error) {
	waiting, stop := whileWaiting(ctx, l.owner)
	defer stop()

	err = l.db.retry(waiting, l.part.Logger(), causeInJob, func() (err error) {
		if l.epoch == nil {
			l.epoch, err = l.beginEpoch(waiting)
			if err != nil {
				return err
			}

			l.warnIfNotAtCheckpoint()
		}

		if l.epoch.isDone {
			return nil
		}

		result, err := l.transact(ctx, waiting, l.epoch)
		if result == unknown {
			// If the response to the COMMIT was lost, the step may have been applied. The next epoch reads the cursor.
			l.epoch = nil
		}

		return err
	})

	// If the function has committed, it did so without the cursor, and each retry would repeat its effects.
	if errors.Is(err, errEnded) {
		return false, "", tenure.Permanent(err)
	}

	if err != nil {
		return false, "", err
	}

	// The next step has fresh attempts, see [job.WithLedger].
	l.part.Attempt = 1

	return l.epoch.isDone, fmt.Sprintf(stepFormat, l.epoch.steps) + " " + l.epoch.cursor, nil
}

// stepFormat is the prefix of the progress text in a checkpoint.
const stepFormat = "step %d:"

// warnIfNotAtCheckpoint logs a warning if the new epoch does not continue at the checkpoint. Nothing else depends on
// the checkpoint.
func (l *partLedger[Tx, C]) warnIfNotAtCheckpoint() {
	if l.owner.Position == nil {
		return
	}

	log := l.part.Logger()

	// If the checkpoint names a step, the database can only have fewer after a restore.
	var steps int64
	if _, err := fmt.Sscanf(l.owner.Position().Offset(), stepFormat, &steps); err == nil {
		if steps > l.epoch.steps {
			log.Warn("database has lost steps, continuing from its cursor", zap.Int64("steps", steps-l.epoch.steps))
		}

		return
	}

	// Without a checkpoint, the operator probably expects the part to start over, for example after "tenure group delete".
	log = log.With(zap.String("remedy", "to start over, use another group, or delete the results together with the "+
		"record and run the job again: delete from "+l.db.part+" where handler = "+literal(l.name)+
		" and consumer_group = "+literal(l.part.Group.String())))

	switch {
	case l.epoch.isDone:
		log.Warn("part is already done in the database, not repeating it")
	case l.epoch.steps > 0:
		log.Warn("part already has steps in the database, continuing from its cursor")
	}
}

// Done reads the record without taking it over.
func (l *partLedger[Tx, C]) Done(ctx context.Context) (done bool, err error) {
	query := statement{sql: l.db.sql(`select done from :part where ` + isPart), args: l.key()}
	err = l.db.retry(ctx, l.part.Logger(), causeOf, func() error {
		if err := l.db.read(ctx, query, &done); err != nil && !errors.Is(err, errNoRows) {
			return recordFailed("read the part's record", err)
		}

		return nil
	})

	return done, err
}

// Close has nothing to release: an epoch holds no connection between steps.
func (*partLedger[Tx, C]) Close() error { return nil }

// beginEpoch replaces the previous epoch, in any process, waits for its transaction, and reads the cursor.
func (l *partLedger[Tx, C]) beginEpoch(ctx context.Context) (*partEpoch, error) {
	begun := &partEpoch{number: rand.Int64(), lock: lockOf(l.db.part, l.name, l.part.Group.String(), l.part.ID)}

	// If an operator has changed the steps but not the bucket, no guard would find the row. So this sets it too.
	register := statement{
		sql: l.db.sql(`insert into :part as p (handler, consumer_group, part, epoch) values ($1, $2, $3, $4)
		on conflict (handler, consumer_group, part)
		do update set epoch = excluded.epoch, bucket = ` + bucketOf("p.steps") + `
		returning id, steps, coalesce(cast(position as text), ''), done`),
		args: append(l.key(), begun.number),
	}

	err := l.db.takeOver(ctx, l.part.Logger(), begun.lock, func(conn connection[Tx]) error {
		return conn.row(ctx, register, &begun.id, &begun.steps, &begun.cursor, &begun.isDone)
	})

	if err != nil {
		return nil, recordFailed("take over the part's record", err)
	}

	// If a restore has reset the row, it may still have this epoch's number. The step count then differs, which keeps the
	// part from continuing at the cursor that this process remembers. The guard also makes the COMMIT durable.
	begun.guard = l.db.sql(`select 1 from :part where epoch = $2 and steps = $3 and ` + isRow("$1", "$3") + ` and
		` + holdsLock("$4") + ` and
		set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'on'), true) <> '' and
		` + idleLimit + ` for update`)

	return begun, nil
}

// idleLimit is a condition that aborts its transaction after 10 idle minutes, unless a limit is already set. Otherwise
// a disconnected process could lock rows for hours: its part may not be taken over until another part is done, and that
// part may be waiting for these rows.
const idleLimit = `set_config('idle_in_transaction_session_timeout',
	coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '10min'), true) <> ''`

// transact calls the function in a transaction that also records its cursor.
func (l *partLedger[Tx, C]) transact(ctx, waiting context.Context, current *partEpoch) (outcome, error) {
	at, err := cursor.Decode[C](current.cursor)
	if err != nil {
		return rolledBack, tenure.Permanent(err)
	}

	var encoded string
	var isDone bool
	step := func(ctx context.Context, conn connection[Tx], tx Tx) (err error) {
		isDone, err = l.step(ctx, tx, l.part, at)
		if err := failIfLate(ctx, err); err != nil {
			return err
		}

		// A part that is done needs no cursor.
		encoded, err = cursor.Encode(at)
		if err != nil && !isDone {
			return tenure.Permanent(err)
		}

		storeCursor := statement{
			sql: l.db.sql(`update :part set position = nullif(cast($2 as text), '')::json, done = $3,
			steps = steps + 1, bucket = ` + bucketOf("steps + 1") + ` where ` + isRow("$1", "$4") + ` returning id`),
			args: []any{current.id, encoded, isDone, current.steps},
		}

		// If the function has ignored an error, this is the first statement to report it, and that counts as usual.
		err = conn.row(ctx, storeCursor, new(int64))
		if causeOf(err) != byFunction {
			return recordFailed("store the cursor", err)
		}

		return err
	}

	guard := statement{sql: current.guard, args: []any{current.id, current.number, current.steps, current.lock}}
	result, err := l.db.call(ctx, waiting, l.owner.StallLimit, guard, step)
	if result == committed {
		current.steps++
		current.cursor = encoded
		current.isDone = isDone
	}

	return result, err
}
