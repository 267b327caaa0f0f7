// Package exactlyonce applies events and job steps to a Postgres database exactly once. It records progress in the same
// transaction as the effects, so the guarantee holds even if processes crash or are paused, or the response to a COMMIT
// is lost. It requires Postgres 14 or later.
//
//	db, err := exactlyonce.Pgx(ctx, pool) // or SQL, for database/sql
//	...
//	handler := exactlyonce.Events(db, 100, 5*time.Millisecond,
//		func(ctx context.Context, tx pgx.Tx, events []consumer.Event[Order]) error {
//			batch := &pgx.Batch{} // One round trip for all events. tx.Exec would need one for each.
//			for _, event := range events {
//				batch.Queue(`insert into orders …`, …)
//			}
//			return tx.SendBatch(ctx, batch).Close()
//		})
//	c, err := consumer.New(etcd, stream, handler, nil)
//	...
//	err = c.Run(ctx)
//
// Use [Events] with package consumer, and [Steps] with package job.
//
// # The transaction
//
// Your function is called in a transaction that has begun. It must not commit or roll back, and must close its rows and
// the results of its batches. It is called again if the transaction fails, so only the transaction takes effect exactly
// once: other side effects, such as sending an email or printing a line, can be repeated. The isolation level is READ
// COMMITTED. To continue after a statement that Postgres rejects, execute that statement in a savepoint
// ([pgx.BeginFunc]).
//
// A shutdown or a rebalance waits for the calls that have their transaction. Those that are still waiting for a
// connection are left to the next owner.
//
// Pass the function's context to every statement and query. A function that is still running one second after its
// context is canceled loses its connection, so that it blocks neither the next owner nor the pool's Close.
//
// That covers only the transaction's connection. One that the function acquires from a pgx pool itself, and uses
// without its context, still blocks Close.
//
// StallLimit is the deadline of each transaction, from the moment it has its connection. A function that returns later
// is rolled back, and fails with balancer.ErrStalled even if it returns nil. The rules below apply to its error, so a
// statement that the deadline interrupts is transient, except in [Steps]. The wait for a connection or a takeover may
// last a minute, or StallLimit if that is longer, and then fails with a transient error.
//
// # Errors
//
// Return statement errors unchanged, or wrapped with %w. Whether an error counts as an attempt of its event or part
// (SkipAfter, MaxAttempts) depends on the error, and not on other events:
//
//   - It counts if Postgres rejects the values: a violated constraint, an invalid or oversized value, an exception that
//     a trigger raises. So does a transaction that is aborted because the function has ignored an error.
//   - Other Postgres errors are transient, such as a deadlock, a statement timeout, or a missing table or privilege. So
//     are all timeouts and network errors. The call is retried with backoff until it succeeds.
//   - In a job, a syntax error and a missing column count, because a failed part loses nothing.
//   - Any other error from the function counts, and so does a panic.
//
// [tenure.Permanent], [tenure.Transient] and [tenure.RetryAfter] override this, unless the transaction's own connection
// is lost or unusable. They do apply if the connection was closed by StallLimit, or by a deadline that the function has
// set for a statement, provided that the function's error wraps the statement's. A requested delay always applies.
// docs/exactly-once/errors.md lists the SQLSTATEs.
//
// While the member's check fails, for up to ten minutes, the errors that would count are transient too.
//
// # Restores and resets
//
// After a restore from a backup, consumers detect within seconds that the database has lost events, rewind, and apply
// them again. Jobs continue from their restored cursors. No restart or reset is needed, provided that the record's
// tables are restored atomically with yours: as a whole server, or with
//
//	pg_restore --clean --if-exists --single-transaction --dbname=shop backup.dump
//
// If a consumer finds new tables in place of those that have recorded its events, its partitions fail until the
// database is right, or their checkpoints are reset. A job starts over.
//
// Events that the database has recorded are deduplicated, even after "tenure checkpoint reset".
// docs/runbooks/database-restored.md lists what happens after each kind of restore, and docs/operations/replay.md shows
// how to apply events again.
//
// # Takeovers
//
// The progress of each partition or part is kept in a record in Tenure's own tables. A new owner first takes over that
// record: it waits for the previous owner's open transactions, and fences all later ones.
//
// A takeover that has been blocked for 5 s terminates the transactions on its record, and no others. For that, all
// processes need the same Postgres user, or the role pg_signal_backend.
package exactlyonce

// An epoch is the right to write a record, and lasts until the next one begins, in any process. The guarantee rests on
// the rules below. "make defects" breaks most of them, and checks that a test notices.
//
//	Rule                                              Without it
//
//	A record has the generation of its events, and    After a hub is recreated, a call that is still working on an
//	not that of the client's latest connection        old event records a new one as applied
//
//	A new epoch waits for the transactions of the     Both apply the same event, or the second fails on a row that it
//	previous one, and then reads the record           cannot see
//
//	The isolation level is READ COMMITTED             The new epoch reads a snapshot from before its wait
//
//	A transaction commits only if its row is as the   After a restore, the process records events whose effects are
//	epoch last read or wrote it                       gone
//
//	The holes in a row are filled only if the other   The same happens through a row that the restore has not changed
//	rows still contain those events
//
//	An epoch is bound to the server and the table     After a restore, an event overtakes a lost event with the same
//	file with which it has begun                      key
//
//	Each checkpoint lists the events that the         After a restore, the events since the backup stay lost until an
//	record contained (internal/record/ledger)         operator resets the checkpoints
//
//	synchronous_commit is not off                     A crash of Postgres loses an effect that a checkpoint covers
//
//	Errors that no event can cause are transient      An outage, a migration or a pooler gets good events skipped
//
//	A part continues only from the cursor in the      It continues from a cursor in etcd whose transaction was rolled
//	database                                          back, and misses rows
//
//	A step reports whether its part is done, and a    After a deploy in the middle of a part, the job finishes without
//	drain does not interrupt it                       the rest of that part
//
//	A cursor must survive a JSON round trip           A struct with unexported fields is stored as {}, and the first
//	                                                  step is committed over and over
//
//	An event is recorded together with the gap        A stream with gaps in its sequence numbers needs one range for
//	before it                                         each event
//
//	The tables are resolved once, and qualified       "set search_path" on a pooled connection splits the record, and
//	with their schema                                 events are applied twice
//
//	One connection of the pool is left free           Functions that also query the pool deadlock
