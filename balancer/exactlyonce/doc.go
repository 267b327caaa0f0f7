// Package exactlyonce applies events, and the steps of jobs, to a Postgres database exactly once. It records the
// progress in the same transaction as the effects, so this holds even if processes crash or are paused, or the answer
// to a COMMIT is lost. It needs Postgres 14 or later.
//
//	db, err := exactlyonce.Pgx(ctx, pool) // or SQL, for database/sql
//	...
//	handler := exactlyonce.Events(db, "orders", 100, 5*time.Millisecond,
//		func(ctx context.Context, tx pgx.Tx, events []consumer.Event[Order]) error {
//			for _, event := range events {
//				if _, err := tx.Exec(ctx, `insert into orders …`, …); err != nil {
//					return err
//				}
//			}
//			return nil
//		})
//	c, err := consumer.New(etcd, stream, handler, nil)
//	...
//	err = c.Run(ctx)
//
// [Events] is for package consumer, and [Steps] for package job.
//
// # The transaction
//
// Your function must not commit or roll back. It is called again if the transaction fails, so only the transaction is
// exactly once: an email that it sends, or a line that it prints, can be repeated. The isolation level is READ
// COMMITTED. To continue after a statement that Postgres rejects, execute that statement in a savepoint
// ([pgx.BeginFunc]).
//
// Pass the function's context to every statement and query. A function that is still running a second after that
// context was canceled loses its connection, so it blocks neither the next owner nor the Close of the pool.
//
// # Errors
//
// Return the errors of statements as they are, or wrapped with %w. Whether an error counts as an attempt of its event
// or part (SkipAfter, MaxAttempts) depends only on that error:
//
//   - It counts if Postgres rejects the values: a violated constraint, an invalid or oversized value, an exception that
//     a trigger raises. So does a transaction that is aborted because the function has ignored an error.
//   - Other errors of Postgres are transient, such as a deadlock, a statement timeout, or a missing table or privilege.
//     So are all timeouts and network errors. The call is retried with backoff until it succeeds.
//   - The function's other errors count, and so does a panic.
//
// [tenure.Permanent], [tenure.Transient] and [tenure.RetryAfter] override this, unless the transaction's own connection
// is lost or unusable. docs/exactly-once.md lists the SQLSTATEs.
//
// # Restores and resets
//
// Restore a backup, and the stream fills the gap: consumers notice within seconds that the database has lost events,
// rewind, and apply them again. Jobs continue from their restored cursors. That needs neither a restart nor a reset,
// if the tables of the record are restored together with yours, and atomically: as a whole server, or with
//
//	pg_restore --clean --if-exists --single-transaction --dbname="$DATABASE_URL" backup.dump
//
// Events that the database has recorded are deduplicated, even after "tenure checkpoint reset". docs/exactly-once.md
// lists what happens after each kind of restore, and how to apply events again.
//
// # How it works
//
// One run at a time may write the record of a partition or part. It reads the record when it begins. Each of its
// transactions starts with a statement that locks a row of the record, provided that the row is as the run last read or
// wrote it. The next run, in any process, first takes over these rows: it waits for the previous run's open
// transactions, and no later one can commit. A process also begins a new run if the outcome of a COMMIT is unknown, or
// the record was restored.
package exactlyonce
