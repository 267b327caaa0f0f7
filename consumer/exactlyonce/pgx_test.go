//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/retry"
)

// The function's transaction supports everything that a pgx transaction does, except ending it.
func TestPgx_TransactionMethods(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	db := w.openPgx(w.url())
	ways := waysToInsert()

	// Each way must work alone, and leave the transaction usable for another statement.
	for first := range ways {
		for _, sequence := range [][]string{{first}, {first, "QueryRow"}, {first, "SendBatch"}} {
			w.exec(`truncate effects`)
			name := strings.Join(sequence, ", then ")
			ledger := w.pgxLedger(db, name, func(ctx context.Context, tx pgx.Tx, _ []event) (err error) {
				for _, way := range sequence {
					err = errors.Join(err, ways[way](ctx, tx))
				}
				return err
			})

			// The event is recorded with its effects, so a second call adds none.
			for range 2 {
				require.NoError(t, ledger.Apply(t.Context(), span(0, 0)), name)
			}
			require.Equal(t, len(sequence), w.countEffects(), name)
		}
	}
}

// With pgx, a call with one statement or one pgx.Batch takes three round trips, like a plain transaction. A step takes
// one more, to store its cursor.
func TestPgx_RoundTrips(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	db, roundTrips := w.openCountingRoundTrips()
	a := w.startWith("a", databaseOf[pgx.Tx]{db, usePgx})

	require.EqualValues(t, 3, roundTrips(func(n int64) { require.NoError(t, a.handle(n, n)) }))

	batched := w.pgxLedger(db, "batched", insertBatch)
	require.EqualValues(t, 3, roundTrips(func(n int64) {
		require.NoError(t, batched.Apply(t.Context(), span(100*n, 100*n+99)))
	}))

	part := a.db.partLedger("rows", w.part(), func(ctx context.Context, exec execute, _ job.Part, _ *int) (bool, error) {
		return false, exec(ctx, `select 1`)
	})
	require.EqualValues(t, 4, roundTrips(func(int64) { w.requireStep(part, "0") }))
}

// If the record's statement cannot be prepared, pgx does not send BEGIN either. The function must not be called then:
// Postgres would commit whatever it sent on the connection, with each retry.
func TestApply_ConnIsNeverOutsideTransaction(t *testing.T) {
	t.Parallel()

	t.Run("the record is locked", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, pgxClient, "lock_timeout = '200ms'")
		ledger := w.pgxLedger(w.openPgx(w.url()), "0", copyText)
		require.NoError(t, ledger.Apply(t.Context(), span(0, 0)))

		// The table is locked, as by VACUUM FULL. The next call's first try times out, so its retry begins a takeover.
		vacuum := w.inTransaction(`lock table tenure_events`)
		ctx, cancel := context.WithCancel(t.Context())
		handled := w.inBackground(func() error { return ledger.Apply(ctx, span(1, 1)) })
		w.awaitBlockedTakeover()

		// The call is canceled there.
		cancel()
		requireClass(t, retry.Transient, handled())

		// It has left no effect for the next call to repeat.
		require.NoError(t, vacuum.Rollback())
		require.NoError(t, ledger.Apply(t.Context(), span(1, 1)))
		w.requireEffects(2)
	})

	t.Run("the record is missing", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, pgxClient)
		ledger := w.pgxLedger(w.openPgx(w.url()), "0", copyText)
		require.NoError(t, ledger.Apply(t.Context(), span(0, 0)))

		// Without the tables, every call fails, and has no effect.
		w.exec(`drop table tenure_events, tenure_stream, tenure_forget, tenure_part, tenure_identity`)
		for range 3 {
			requireClass(t, retry.Transient, ledger.Apply(t.Context(), span(1, 1)))
		}
		w.requireEffects(1)
	})
}

// A function that has not read all results cannot commit. Retrying that forever would hide the mistake.
func TestApply_UnreadResultsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)

	err := applyWith(w, w.openPgx(w.url()), "0", leaveBatchOpen(nil))
	require.ErrorIs(t, err, errUnread)
	requireClass(t, retry.Counted, err)
	w.requireEffects(0)
}

// A step that has not read all results cannot store its cursor. That is its own mistake, not a failure of the record.
func TestSteps_UnreadResultsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)

	err := stepWith(w, w.openPgx(w.url()), "rows", leaveBatchOpen(nil))
	require.ErrorIs(t, err, errUnread)
	requireClass(t, retry.Counted, err)
	w.requireEffects(0)
}

// If a function fails while its results are open, the rollback fails too. The error reports that, but keeps the class
// that the function has given it.
func TestApply_UnreadResultsKeepClass(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)

	err := applyWith(w, w.openPgx(w.url()), "0", leaveBatchOpen(tenure.Permanent(errOwn)))
	require.ErrorIs(t, err, errUnread)
	requireClass(t, retry.Permanent, err)
}

// The function's error counts even if it has left rows open, or pgx cannot encode its values. The connection may be
// unusable then, but if that looked like an outage, the bad event would be retried forever.
func TestPgx_ClientErrorsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	db := w.openPgx(w.url())

	for name, fail := range map[string]func(ctx context.Context, tx pgx.Tx) error{
		"rows of the first statement": failWithOpenRows,
		"rows of the second statement": func(ctx context.Context, tx pgx.Tx) error {
			_, _ = tx.Exec(ctx, `select 1`)
			return failWithOpenRows(ctx, tx)
		},
		"an argument out of range": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `select $1::smallint`, 1<<20)
			return err
		},
		"an argument out of range in a batch": sendOutOfRange,
		"such a batch, reported in other words": func(ctx context.Context, tx pgx.Tx) error {
			_ = sendOutOfRange(ctx, tx)
			return errOwn
		},
		"such a batch, ignored": func(ctx context.Context, tx pgx.Tx) error {
			_ = sendOutOfRange(ctx, tx)
			return nil
		},
		"such a batch in a savepoint": func(ctx context.Context, tx pgx.Tx) error {
			return pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { return sendOutOfRange(ctx, tx) })
		},
		"a row that COPY cannot encode": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, pgx.CopyFromRows([][]any{{"one"}}))
			return err
		},
		"an ignored error": func(ctx context.Context, tx pgx.Tx) error {
			_, _ = tx.Exec(ctx, `select date '2026-02-30'`)
			_, err := tx.Exec(ctx, `select 1`)
			return err
		},
	} {
		t.Log(name)
		requireClass(t, retry.Counted, applyWith(w, db, name, fail))
	}
}

// failWithOpenRows fails while it reads the rows of a query, and does not close them.
func failWithOpenRows(ctx context.Context, tx pgx.Tx) error {
	rows, err := tx.Query(ctx, `select generate_series(1, 1000)`)
	if err == nil && rows.Next() {
		err = errOwn
	}

	return err
}

// sendOutOfRange sends a batch whose second statement pgx cannot encode, so that it closes the connection.
func sendOutOfRange(ctx context.Context, tx pgx.Tx) error {
	batch := &pgx.Batch{}
	batch.Queue(`select $1::smallint`, 1)
	batch.Queue(`select $1::smallint`, 1<<20)

	return tx.SendBatch(ctx, batch).Close()
}

// leaveBatchOpen returns a function that inserts an effect in a batch, and returns result without closing the batch.
func leaveBatchOpen(result error) func(context.Context, pgx.Tx) error {
	return func(ctx context.Context, tx pgx.Tx) error {
		batch := &pgx.Batch{}
		batch.Queue(`insert into effects (event) values (0)`)
		tx.SendBatch(ctx, batch)

		return result
	}
}

// waysToInsert returns functions that each insert one effect, with a different feature of pgx.
func waysToInsert() map[string]func(ctx context.Context, tx pgx.Tx) error {
	const insert = `insert into effects (event) values ($1)`

	return map[string]func(ctx context.Context, tx pgx.Tx) error{
		"Exec": func(ctx context.Context, tx pgx.Tx) error {
			inserted, err := tx.Exec(ctx, insert, 1)
			if inserted.RowsAffected() != 1 {
				return errors.New("expected one row")
			}
			return err
		},
		"Exec with two statements": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `set local statement_timeout = '1min'; insert into effects (event) values (1)`)
			return err
		},
		"named arguments": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `insert into effects (event) values (@event)`, pgx.NamedArgs{"event": 1})
			return err
		},
		"Query": func(ctx context.Context, tx pgx.Tx) error {
			return readOneRow(tx.Query(ctx, insert+` returning event`, 1))
		},
		"Query with an option": func(ctx context.Context, tx pgx.Tx) error {
			return readOneRow(tx.Query(ctx, insert+` returning event`, pgx.QueryExecModeExec, 1))
		},
		"Query without reading": func(ctx context.Context, tx pgx.Tx) error {
			rows, err := tx.Query(ctx, insert+` returning event`, 1)
			rows.Close()
			return errors.Join(err, rows.Err())
		},
		"QueryRow": func(ctx context.Context, tx pgx.Tx) error {
			return tx.QueryRow(ctx, insert+` returning event`, 1).Scan(new(int64))
		},
		"QueryRow without a row": func(ctx context.Context, tx pgx.Tx) error {
			if err := tx.QueryRow(ctx, `select 1 where false`).Scan(new(int)); !errors.Is(err, pgx.ErrNoRows) {
				return errors.New("expected pgx.ErrNoRows")
			}
			_, err := tx.Exec(ctx, insert, 1)
			return err
		},
		"SendBatch": func(ctx context.Context, tx pgx.Tx) error {
			called := false
			batch := &pgx.Batch{}
			batch.Queue(insert, 1).Exec(func(pgconn.CommandTag) error {
				called = true
				return nil
			})

			if err := tx.SendBatch(ctx, batch).Close(); err != nil || !called {
				return errors.Join(err, errors.New("the result was not read"))
			}
			return nil
		},
		"CopyFrom": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, pgx.CopyFromRows([][]any{{int64(1)}}))
			return err
		},
		"a savepoint": func(ctx context.Context, tx pgx.Tx) error {
			refused := pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, `select 1 / 0`)
				return err
			})
			if refused == nil {
				return errors.New("expected an error")
			}

			return pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, insert, 1)
				return err
			})
		},
		"Prepare": func(ctx context.Context, tx pgx.Tx) error {
			if _, err := tx.Prepare(ctx, "insert", insert); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, "insert", 1)
			return err
		},
		"Conn": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Conn().Exec(ctx, insert, 1)
			return err
		},
		"LargeObjects": func(ctx context.Context, tx pgx.Tx) error {
			files := tx.LargeObjects()
			if _, err := files.Create(ctx, 0); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, insert, 1)
			return err
		},
		"Commit": func(ctx context.Context, tx pgx.Tx) error {
			if tx.Commit(ctx) == nil || tx.Rollback(ctx) == nil {
				return errors.New("the function must not end the transaction")
			}
			_, err := tx.Exec(ctx, insert, 1)
			return err
		},
	}
}

func readOneRow(rows pgx.Rows, err error) error {
	if err != nil {
		return err
	}

	_, err = pgx.CollectExactlyOneRow(rows, pgx.RowTo[int64])
	return err
}

// insertBatch inserts the effects in one round trip.
func insertBatch(ctx context.Context, tx pgx.Tx, events []event) error {
	batch := &pgx.Batch{}
	for _, e := range events {
		batch.Queue(`insert into effects (event) values ($1)`, e.Value)
	}

	return tx.SendBatch(ctx, batch).Close()
}

// copyText inserts the effects with COPY in text format, which pgx offers only on the transaction's connection.
func copyText(ctx context.Context, tx pgx.Tx, events []event) error {
	var lines strings.Builder
	for _, e := range events {
		fmt.Fprintln(&lines, e.Value)
	}

	_, err := tx.Conn().PgConn().CopyFrom(ctx, strings.NewReader(lines.String()), `copy effects (event) from stdin`)
	return err
}

// openCountingRoundTrips opens the database with a new pool. roundTrips makes several calls, numbered from 0, and
// returns how many requests the last one has sent.
func (w *world) openCountingRoundTrips() (db *Database[pgx.Tx], roundTrips func(call func(n int64)) int64) {
	w.t.Helper()
	var requests atomic.Int64

	config, err := pgxpool.ParseConfig(w.url())
	require.NoError(w.t, err)
	config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	config.ConnConfig.DialFunc = dialCounting(&requests)

	pool, err := pgxpool.NewWithConfig(w.t.Context(), config)
	require.NoError(w.t, err)
	w.t.Cleanup(pool.Close)

	db, err = Pgx(w.t.Context(), pool)
	require.NoError(w.t, err)

	return db, func(call func(n int64)) int64 {
		// These take over the record, and prepare the statements.
		const warmUps = 5
		for n := range int64(warmUps) {
			call(n)
		}

		before := requests.Load()
		call(warmUps)
		return requests.Load() - before
	}
}

// dialCounting returns a dialer whose connections count the requests that they have sent.
func dialCounting(requests *atomic.Int64) pgconn.DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return countedConn{conn, requests}, err
	}
}

type countedConn struct {
	net.Conn

	writes *atomic.Int64
}

func (c countedConn) Write(data []byte) (int, error) {
	defer c.writes.Add(1)
	return c.Conn.Write(data)
}
