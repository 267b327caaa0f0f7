//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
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

// An error counts against the event only if the event itself causes it.
func TestErrors_CountOnlyIfCausedByEvent(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "lock_timeout = '1s'")
		w.exec(`create table days (event bigint, day date, customer int, body text);
			create table customers (id int primary key);
			alter table days add foreign key (customer) references customers deferrable initially deferred;
			create table locked (event int);
			create index on days (body);
			create role reader_` + w.name + `; grant select, insert, update, delete on effects to reader_` + w.name)
		blocker, err := w.db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = blocker.Rollback() }()
		_, err = blocker.ExecContext(t.Context(), `lock table locked`)
		require.NoError(t, err)

		for name, test := range map[string]struct {
			do      func(ctx context.Context, do execute) error
			counts  bool
			message string
		}{
			"the function's own": {func(context.Context, execute) error { return errOwn }, true, errOwn.Error()},
			"marked by the function": {func(context.Context, execute) error {
				return tenure.Transient(errors.New("the bank is closed"))
			}, false, "the bank is closed"},
			"a timeout of the function": {func(context.Context, execute) error {
				return fmt.Errorf("ask the bank: %w", context.DeadlineExceeded)
			}, false, "ask the bank"},
			"the function's own, after a statement has failed": {func(ctx context.Context, do execute) error {
				_ = do(ctx, `insert into audit values (1)`)
				return errOwn
			}, true, errOwn.Error()},
			"an aborted transaction": {func(ctx context.Context, do execute) error {
				_ = do(ctx, `insert into audit values (1)`)
				return do(ctx, `select 1`)
			}, true, "25P02"},
			"a wrong value": {func(ctx context.Context, do execute) error {
				return do(ctx, `insert into days values (1, '2026-02-30')`)
			}, true, "date/time field value out of range"},
			"a wrong value, ignored": {func(ctx context.Context, do execute) error {
				_ = do(ctx, `insert into days values (1, '2026-02-30')`)
				return nil
			}, true, "the function returned nil"},
			"a foreign key at COMMIT": {func(ctx context.Context, do execute) error {
				return do(ctx, `insert into days values (1, '2026-05-04', 7)`)
			}, true, "violates foreign key constraint"},
			"a table that does not exist yet": {func(ctx context.Context, do execute) error {
				return do(ctx, `insert into audit values (1)`)
			}, false, "audit"},
			"a column that does not exist yet": {func(ctx context.Context, do execute) error {
				return do(ctx, `insert into days (note) values ('')`)
			}, false, "note"},
			"a locked table": {func(ctx context.Context, do execute) error {
				return do(ctx, `insert into locked values (1)`)
			}, false, "lock timeout"},
			"a statement timeout": {func(ctx context.Context, do execute) error {
				return errors.Join(do(ctx, `set local statement_timeout = 10`), do(ctx, `select pg_sleep(60)`))
			}, false, "statement timeout"},
			"a missing right": {func(ctx context.Context, do execute) error {
				return errors.Join(do(ctx, `set local role reader_`+w.name), do(ctx, `insert into days values (1)`))
			}, false, "permission denied"},
			"a limit for idle transactions": {func(ctx context.Context, do execute) error {
				err := do(ctx, `set local idle_in_transaction_session_timeout = 1`)
				require.Eventually(t, func() bool {
					return w.number(`select count(*) from pg_stat_activity where datname = current_database()
						and state = 'idle in transaction'`) == 1 // the blocker's
				}, time.Minute, time.Millisecond)
				return err
			}, false, "idle-in-transaction timeout"},
			"a read-only transaction": {func(ctx context.Context, do execute) error {
				return errors.Join(do(ctx, `set transaction_read_only = on`), do(ctx, `insert into days values (1)`))
			}, false, "read-only"},
		} {
			a := w.start("a")
			a.before = func(ctx context.Context, do execute, _ []event) error {
				return test.do(ctx, do)
			}
			err := a.handle(0, 0)
			require.ErrorContains(t, err, test.message, name)
			require.Equal(t, !test.counts, isTransient(err), "%s: %v", name, err)
			if test.counts {
				require.Equal(t, int64(1), a.calls.Load(), name)
			}
		}
		w.requireEffects(0)
	})
}

// A function can also begin with a query. If Postgres refuses it, that counts against the event too.
func TestErrors_RejectedFirstQueryCounts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	db := w.pgx(w.url())
	for name, ask := range map[string]func(ctx context.Context, tx pgx.Tx) error{
		"QueryRow": func(ctx context.Context, tx pgx.Tx) error {
			return tx.QueryRow(ctx, `select 1 / $1::int`, 0).Scan(new(int))
		},
		"Query": func(ctx context.Context, tx pgx.Tx) error {
			rows, _ := tx.Query(ctx, `select 1 / $1::int`, 0) // The rows report its error too.
			rows.Close()
			return rows.Err()
		},
	} {
		handle := w.pgxLedger(db, name,
			func(ctx context.Context, tx pgx.Tx, _ []event) error {
				return ask(ctx, tx)
			})
		err := handle.Apply(t.Context(), span(0, 0))
		require.ErrorContains(t, err, "division by zero", name)
		require.False(t, isTransient(err), name)
	}
}

// coded is an error of Postgres.
type coded string

func (c coded) Error() string    { return "refused" }
func (c coded) SQLState() string { return string(c) }

// This is the table of docs/exactly-once.md.
func TestErrors_ClassDependsOnlyOnError(t *testing.T) {
	t.Parallel()
	classOf := func(err error) retry.Class {
		err = fmt.Errorf("insert: %w", err)
		class, _ := retry.ClassOf(classified(causeOf(err), err))
		return class
	}
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	for want, errs := range map[retry.Class][]error{
		retry.Counted: {
			errOwn, io.ErrUnexpectedEOF, pgx.ErrNoRows, coded("20000"), coded("21000"), coded("22001"), coded("23514"),
			coded("25P02"), coded("27000"), coded("2F005"), coded("38000"), coded("39004"), coded("44000"), coded("54000"),
			coded("P0001"),
		},
		retry.Transient: {
			context.DeadlineExceeded, os.ErrDeadlineExceeded, refused, sqldriver.ErrBadConn, pgconn.ErrConnClosed,
			coded("08006"), coded("0A000"), coded("25006"), coded("25P03"), coded("28P01"), coded("40P01"), coded("42P01"),
			coded("42501"), coded("53100"), coded("55P03"), coded("57014"), coded("XX000"),
			tenure.Transient(errOwn), tenure.Transient(coded("23503")), tenure.Permanent(coded("25006")),
		},
		retry.Permanent: {tenure.Permanent(errOwn), tenure.Permanent(coded("57014")), tenure.Permanent(refused)},
	} {
		for _, err := range errs {
			require.Equal(t, want, classOf(err), "%#v", err)
		}
	}
}

// The function's delay is not cut short by an immediate retry, and reaches the consumer.
func TestErrors_RequestedDelayIsPreserved(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			return tenure.RetryAfter(time.Hour, do(ctx, `insert into audit values (1)`))
		}
		_, delay := retry.ClassOf(a.handle(0, 0))
		require.Equal(t, time.Hour, delay)
		require.Equal(t, int64(1), a.calls.Load())
	})
}

// The function is not called if the record's own statement fails, so it cannot mark that error.
func TestErrors_RecordFailuresDoNotCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		a.use("0", func(ctx context.Context, do execute, events []event) error {
			return tenure.Permanent(a.apply(ctx, do, events))
		})
		require.NoError(t, a.handle(0, 0))
		w.exec(`alter table tenure_events rename to gone`)
		err := a.handle(1, 1)
		require.ErrorContains(t, err, "tenure_events")
		require.True(t, isTransient(err), err)
		require.Equal(t, int64(1), a.calls.Load())
	})
}

// A driver such as lib/pq has an untyped error for the COMMIT of an aborted transaction.
func TestErrors_IgnoredErrorCountsWithAnyDriver(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[1])
	config, err := pgx.ParseConfig(w.url())
	require.NoError(t, err)
	pool := sql.OpenDB(untypedConnector{stdlib.GetConnector(*config)})
	defer func() { _ = pool.Close() }()
	db, err := SQL(t.Context(), pool)
	require.NoError(t, err)
	a := &process{world: w, db: databaseOf[*sql.Tx]{db, useSQL}}
	a.use("0", a.apply)
	a.before = func(ctx context.Context, do execute, _ []event) error {
		_ = do(ctx, `select 1 / 0`)
		return nil
	}
	err = a.handle(0, 0)
	require.ErrorIs(t, err, errCommitRefused)
	require.False(t, isTransient(err))
	a.before = nil
	require.NoError(t, a.handle(0, 0))
	w.requireEffects(1)
}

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

var errOwn = errors.New("no such customer")
