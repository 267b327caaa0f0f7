//go:build integration

package exactlyonce

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/retry"
)

// An error that the event or the function causes counts as an attempt, and is not retried immediately. Otherwise a bad
// event would block its partition forever.
func TestErrors_CountIfCausedByEvent(t *testing.T) {
	const (
		missingTable = `insert into audit values (1)`
		wrongDate    = `insert into days values (1, '2026-02-30')`
	)

	failures := map[string]failure{
		"the function's own": {
			work:    func(context.Context, execute) error { return errOwn },
			message: errOwn.Error(),
		},
		"the function's own, after a statement has failed": {
			work: func(ctx context.Context, exec execute) error {
				_ = exec(ctx, missingTable)
				return errOwn
			},
			message: errOwn.Error(),
		},
		"an aborted transaction": {
			work: func(ctx context.Context, exec execute) error {
				_ = exec(ctx, missingTable)
				return exec(ctx, `select 1`)
			},
			message: inFailedTransaction,
		},
		"a wrong value": {
			work:    executing(wrongDate),
			message: "date/time field value out of range",
		},
		"a wrong value, ignored": {
			work: func(ctx context.Context, exec execute) error {
				_ = exec(ctx, wrongDate)
				return nil
			},
			message: "the function returned nil",
		},
		"a foreign key at COMMIT": {
			work:    executing(`insert into days values (1, '2026-05-04', 7)`),
			message: "violates foreign key constraint",
		},
	}

	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create table customers (id int primary key);
			create table days (event bigint, day date, customer int references customers deferrable initially deferred)`)

		for name, failure := range failures {
			a := w.start("a")
			a.beforeCommit = failure.work

			err := a.handle(0, 0)
			require.ErrorContains(t, err, failure.message, name)
			requireClass(t, retry.Counted, err)
			require.EqualValues(t, 1, a.calls.Load(), name)
		}

		w.requireEffects(0)
	})
}

// An error that a migration, a lock or an outage can cause does not count. Otherwise good events would be skipped.
func TestErrors_AreTransientIfNotCausedByEvent(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "lock_timeout = '1s'")
		role := "reader_" + w.name
		w.exec(`create table days (event bigint); create table locked (event int);
			create role ` + role + `; grant select, insert, update, delete on effects to ` + role)
		w.inTransaction(`lock table locked`)

		for name, failure := range map[string]failure{
			"marked by the function": {
				work:    func(context.Context, execute) error { return tenure.Transient(errors.New("the bank is closed")) },
				message: "the bank is closed",
			},
			"a timeout of the function": {
				work:    func(context.Context, execute) error { return fmt.Errorf("ask the bank: %w", context.DeadlineExceeded) },
				message: "ask the bank",
			},
			"a table that does not exist yet": {
				work:    executing(`insert into audit values (1)`),
				message: "audit",
			},
			"a column that does not exist yet": {
				work:    executing(`insert into days (note) values ('')`),
				message: "note",
			},
			"a locked table": {
				work:    executing(`insert into locked values (1)`),
				message: "lock timeout",
			},
			"a statement timeout": {
				work:    executingAfter(`set local statement_timeout = 10`, `select pg_sleep(60)`),
				message: "statement timeout",
			},
			"a missing privilege": {
				work:    executingAfter(`set local role `+role, `insert into days values (1)`),
				message: "permission denied",
			},
			"a read-only transaction": {
				work:    executingAfter(`set transaction_read_only = on`, `insert into days values (1)`),
				message: "read-only",
			},
			"a limit for idle transactions": {
				work: func(ctx context.Context, exec execute) error {
					err := exec(ctx, `set local idle_in_transaction_session_timeout = 1`)
					w.await("only the transaction that locks the table is left", func() bool {
						return w.countBackends(`state = 'idle in transaction'`) == 1
					})
					return err
				},
				message: "idle-in-transaction timeout",
			},
		} {
			a := w.start("a")
			a.beforeCommit = failure.work

			err := a.handle(0, 0)
			require.ErrorContains(t, err, failure.message, name)
			requireClass(t, retry.Transient, err)
		}

		w.requireEffects(0)
	})
}

// A function can also begin with a query. If Postgres rejects its values, that counts against the event too.
func TestErrors_RejectedFirstQueryCounts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	db := w.openPgx(w.url())

	for name, divideByZero := range map[string]func(ctx context.Context, tx pgx.Tx) error{
		"QueryRow": func(ctx context.Context, tx pgx.Tx) error {
			return tx.QueryRow(ctx, `select 1 / $1::int`, 0).Scan(new(int))
		},
		"Query": func(ctx context.Context, tx pgx.Tx) error {
			rows, _ := tx.Query(ctx, `select 1 / $1::int`, 0) // The rows report its error too.
			rows.Close()
			return rows.Err()
		},
	} {
		err := applyWith(w, db, name, divideByZero)
		require.ErrorContains(t, err, "division by zero", name)
		requireClass(t, retry.Counted, err)
	}
}

// Errors are classified as the table in docs/exactly-once/errors.md says, even if the function has wrapped them.
func TestErrors_ClassDependsOnlyOnError(t *testing.T) {
	t.Parallel()
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}

	for want, errs := range map[retry.Class][]error{
		retry.Counted: {
			// The function's own errors.
			errOwn, io.ErrUnexpectedEOF, pgx.ErrNoRows,

			// Postgres has rejected the values, or the function has ignored an error.
			coded("20000"), coded("21000"), coded("22001"), coded("23514"), coded("27000"), coded("44000"), coded("54000"),
			coded("25P02"),

			// A trigger or a stored function has raised them.
			coded("2F005"), coded("38000"), coded("39004"), coded("P0001"),
		},
		retry.Transient: {
			// Timeouts and network errors.
			context.DeadlineExceeded, os.ErrDeadlineExceeded, refused, sqldriver.ErrBadConn, pgconn.ErrConnClosed,

			// Any other SQLSTATE.
			coded("08006"), coded("0A000"), coded("25006"), coded("25P03"), coded("28P01"), coded("40P01"), coded("42P01"),
			coded("42501"), coded("53100"), coded("55P03"), coded("57014"), coded("XX000"),

			// The function's mark holds, unless the connection is unusable.
			tenure.Transient(errOwn), tenure.Transient(coded("23503")), tenure.Permanent(coded("25006")),
		},
		retry.Permanent: {tenure.Permanent(errOwn), tenure.Permanent(coded("57014")), tenure.Permanent(refused)},
	} {
		for _, err := range errs {
			wrapped := fmt.Errorf("insert: %w", err)
			class, _ := retry.ClassOf(classified(causeOf(wrapped), wrapped))
			require.Equal(t, want, class, "%#v", err)
		}
	}
}

// Postgres uses two SQLSTATEs both for a stale connection and for a bad value. Only the first overrules the function.
func TestErrors_BadValueKeepsItsMarkAndConnection(t *testing.T) {
	t.Parallel()

	notANumber := &pgconn.PgError{Code: "0A000", Routine: "numeric_int8_opt_error"}
	hostBits := &pgconn.PgError{Code: "22P03", Routine: "network_recv", Where: "unnamed portal parameter $1"}
	require.Equal(t, byFunction, causeOf(tenure.Permanent(notANumber)))
	require.Equal(t, byFunction, causeOf(tenure.Permanent(hostBits)))

	// Without a mark, each is like the rest of its class.
	require.Equal(t, byDatabase, causeOf(notANumber))
	require.Equal(t, byFunction, causeOf(hostBits))

	// After a migration, a function that marks all errors must not skip good events.
	stalePlan := &pgconn.PgError{Code: "0A000", Routine: "RevalidateCachedQuery"}
	staleType := &pgconn.PgError{Code: "22P03", Where: "COPY effects, line 1, column event"}
	require.Equal(t, byConnection, causeOf(tenure.Permanent(stalePlan)))
	require.Equal(t, byConnection, causeOf(tenure.Permanent(staleType)))
}

// The function's delay is not cut short by an immediate retry, and reaches the consumer.
func TestErrors_RequestedDelayIsPreserved(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.beforeCommit = func(ctx context.Context, exec execute) error {
			return tenure.RetryAfter(time.Hour, exec(ctx, `insert into audit values (1)`))
		}

		_, delay := retry.ClassOf(a.handle(0, 0))
		require.Equal(t, time.Hour, delay)
		require.EqualValues(t, 1, a.calls.Load())
	})
}

// The function is not called if the record's own statement fails, so it cannot mark that error.
func TestErrors_RecordFailuresDoNotCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")

		// The function marks all its errors as permanent.
		a.use("0", func(ctx context.Context, exec execute, events []event) error {
			return tenure.Permanent(a.apply(ctx, exec, events))
		})
		require.NoError(t, a.handle(0, 0))

		// A table of the record goes missing.
		w.exec(`alter table tenure_events rename to gone`)
		err := a.handle(1, 1)
		require.ErrorContains(t, err, "tenure_events")
		requireClass(t, retry.Transient, err)
		require.EqualValues(t, 1, a.calls.Load())
	})
}

// A driver such as lib/pq has an untyped error for the COMMIT of an aborted transaction. That must not be mistaken for
// a lost response.
func TestErrors_IgnoredErrorCountsWithAnyDriver(t *testing.T) {
	t.Parallel()
	w := newWorld(t, sqlClient)
	a := w.startOnPool(w.openConnector(untypedConnector{w.newConnector()}))

	// The function ignores the failure of a statement.
	a.beforeCommit = func(ctx context.Context, exec execute) error {
		_ = exec(ctx, `select 1 / 0`)
		return nil
	}
	err := a.handle(0, 0)
	require.ErrorIs(t, err, errCommitRefused)
	requireClass(t, retry.Counted, err)

	// That call has left no trace.
	a.beforeCommit = nil
	require.NoError(t, a.handle(0, 0))
	w.requireEffects(1)
}

// failure is a way for a function to fail, with a part of the error message.
type failure struct {
	work    work
	message string
}

// executingAfter returns work that changes a setting of its transaction, and then executes a statement.
func executingAfter(set, statement string) work {
	return func(ctx context.Context, exec execute) error {
		return errors.Join(exec(ctx, set), exec(ctx, statement))
	}
}

// coded is an error of Postgres with the given SQLSTATE.
type coded string

func (c coded) Error() string    { return "refused" }
func (c coded) SQLState() string { return string(c) }

// These make a driver that keeps only the text of a COMMIT's error.
type (
	untypedConnector struct{ sqldriver.Connector }
	untypedConn      struct{ *stdlib.Conn }
	untypedTx        struct{ sqldriver.Tx }
)

func (c untypedConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	typed, _ := conn.(*stdlib.Conn)
	return untypedConn{typed}, err
}

func (c untypedConn) BeginTx(ctx context.Context, options sqldriver.TxOptions) (sqldriver.Tx, error) {
	tx, err := c.Conn.BeginTx(ctx, options)
	return untypedTx{tx}, err
}

func (t untypedTx) Commit() error {
	if err := t.Tx.Commit(); err != nil {
		return errors.New(err.Error())
	}

	return nil
}
