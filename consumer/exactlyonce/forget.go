package exactlyonce

import (
	"context"
	"math/rand/v2"
)

// isPartition is the condition that a row of :stream belongs to the partition in the first two arguments.
const isPartition = `consumer_group = $1 and partition = $2`

// Forget implements [driver.EventLedger].
func (l *eventLedger[Tx, T]) Forget(ctx context.Context, request string, after int64) error {
	key := l.key
	log := l.partition.Logger()

	// If an earlier owner is paused just before this transaction, it sends it after we have applied new events with the
	// same numbers. They must not be forgotten, so the request is recorded in the same transaction, and is carried out
	// only once.
	//
	// A request that no owner has carried out yet is not recorded. So if an operator withdraws it, by deleting or
	// importing the checkpoint, an owner that was paused just before this transaction may still carry it out.
	register := statement{
		sql: l.db.sql(`with added as (
			insert into :forget (request) values ($1) on conflict do nothing returning 1)
		select exists (select from added)`),
		args: []any{request},
	}

	// A checkpoint is about to replace the request, so a crash of Postgres must not lose the COMMIT. And as in
	// beginEpoch, :events is locked before :stream.
	prepare := statement{
		sql: l.db.sql(`select 1 from (select count(*) from :events where false) locked where true`) + durable,
	}

	// A previous epoch still remembers the forgotten events, and could write them back. So all epochs of the partition
	// are replaced by a number that no process has. After endEpochs they can add no rows. cut waits for their
	// transactions, and they can then write none of their rows either.
	unusedEpoch := rand.Int64()
	endEpochs := statement{
		sql: l.db.sql(`with ended as (update :stream set epoch = $3 where ` + isPartition + ` returning 1)
		select count(*) from ended`),
		args: []any{key.group, key.partition, unusedEpoch},
	}
	cut := statement{
		sql: l.db.sql(`with cut as (
			update :events set epoch = $3, events = events * int8multirange(int8range(null, $4, '(]'))
			where stream_id in (select id from :stream where ` + isPartition + `) returning 1)
		select count(*) from cut`),
		args: []any{key.group, key.partition, unusedEpoch, after},
	}

	return l.db.retry(ctx, log, causeOf, func() error {
		err := l.db.takeOver(ctx, log, l.db.lockOfPartition(key), func(conn connection[Tx]) error {
			var isNew bool
			if err := conn.row(ctx, register, &isNew); err != nil || !isNew {
				return err
			}

			var rows int64
			for _, next := range []statement{prepare, endEpochs, cut} {
				if err := conn.row(ctx, next, &rows); err != nil {
					return err
				}
			}

			return nil
		})

		if err != nil {
			return recordFailed("remove events from the partition's record", err)
		}

		return nil
	})
}
