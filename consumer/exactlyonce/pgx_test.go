//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/job"
)

// The function's transaction supports everything that a pgx transaction does, except ending it.
func TestPgx_TransactionMethods(t *testing.T) { //nolint:gocognit // The ways have nothing in common.
	t.Parallel()
	w := newWorld(t, clients()[0])
	const insert = `insert into effects (event) values ($1)`
	read := func(rows pgx.Rows, err error) error {
		if err != nil {
			return err
		}
		events, err := pgx.CollectRows(rows, pgx.RowTo[int64])
		if err == nil && len(events) != 1 {
			err = errors.New("expected one row")
		}
		return err
	}
	ways := map[string]func(ctx context.Context, tx pgx.Tx) error{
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
			return read(tx.Query(ctx, insert+` returning event`, 1))
		},
		"Query with an option": func(ctx context.Context, tx pgx.Tx) error {
			return read(tx.Query(ctx, insert+` returning event`, pgx.QueryExecModeExec, 1))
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
			b, called := &pgx.Batch{}, false
			b.Queue(insert, 1).Exec(func(pgconn.CommandTag) error {
				called = true
				return nil
			})
			if err := tx.SendBatch(ctx, b).Close(); err != nil || !called {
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
	db := w.pgx(w.url())
	for first, way := range ways {
		for _, second := range []string{"", "QueryRow", "SendBatch"} {
			w.exec(`truncate effects`)
			effects := 1
			handle := w.pgxLedger(db, first+", then "+second,
				func(ctx context.Context, tx pgx.Tx, _ []event) error {
					err := way(ctx, tx)
					if second != "" {
						effects = 2
						err = errors.Join(err, ways[second](ctx, tx))
					}
					return err
				})
			for range 2 { // The second call has no events left.
				require.NoError(t, handle.Apply(t.Context(), span(0, 0)), first)
			}
			require.Equal(t, effects, w.number(`select count(*) from effects`), "%s, then %s", first, second)
		}
	}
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

// If the record's statement cannot be prepared, pgx does not send BEGIN either. Postgres would commit whatever the
// function then sent on the connection, with each retry.
func TestApply_ConnIsNeverOutsideTransaction(t *testing.T) {
	t.Parallel()

	t.Run("the record is locked", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, clients()[0], "lock_timeout = '200ms'")
		l := w.pgxLedger(w.pgx(w.url()), "effects", copyText)
		require.NoError(t, l.Apply(t.Context(), span(0, 0)))

		vacuum := w.inTransaction(`lock table tenure_events`) // as VACUUM FULL does
		ctx, cancel := context.WithCancel(t.Context())
		var call sync.WaitGroup
		call.Go(func() { assert.True(t, isTransient(l.Apply(ctx, span(1, 1)))) })
		w.awaitTakeover()
		cancel()
		call.Wait()
		require.NoError(t, vacuum.Rollback())

		require.NoError(t, l.Apply(t.Context(), span(1, 1)))
		w.requireEffects(2)
	})

	t.Run("the record is missing", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, clients()[0])
		l := w.pgxLedger(w.pgx(w.url()), "effects", copyText)
		require.NoError(t, l.Apply(t.Context(), span(0, 0)))

		w.exec(`drop table tenure_events, tenure_stream, tenure_forget, tenure_part, tenure_identity`)
		for range 3 {
			require.True(t, isTransient(l.Apply(t.Context(), span(1, 1))))
		}
		w.requireEffects(1)
	})
}

// A function that has not read all results cannot commit. Retrying that forever would hide the mistake.
func TestApply_UnreadResultsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	forgetClose := func(ctx context.Context, tx pgx.Tx) {
		batch := &pgx.Batch{}
		batch.Queue(`insert into effects (event) values (0)`)
		tx.SendBatch(ctx, batch)
	}
	db := w.pgx(w.url())

	err := w.pgxLedger(db, "effects", func(ctx context.Context, tx pgx.Tx, _ []event) error {
		forgetClose(ctx, tx)
		return nil
	}).Apply(t.Context(), span(0, 0))
	require.ErrorIs(t, err, errUnread)
	require.False(t, isTransient(err))

	part := &partLedger[pgx.Tx, int]{db: db, name: "rows", part: w.part()}
	part.step = func(ctx context.Context, tx pgx.Tx, _ job.Part, _ *int) (bool, error) {
		forgetClose(ctx, tx)
		return true, nil
	}
	_, _, err = part.Step(t.Context())
	require.ErrorIs(t, err, errUnread)
	require.False(t, isTransient(err))

	w.requireEffects(0)
}

// The function's error counts even if it has left rows open, or pgx cannot encode its values.
func TestPgx_ClientErrorsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	db := w.pgx(w.url())
	leaveOpen := func(ctx context.Context, tx pgx.Tx) error {
		rows, err := tx.Query(ctx, `select generate_series(1, 1000)`)
		if err == nil && rows.Next() {
			err = errOwn
		}
		return err
	}
	sendOutOfRange := func(ctx context.Context, tx pgx.Tx) error {
		b := &pgx.Batch{}
		b.Queue(`select $1::smallint`, 1)
		b.Queue(`select $1::smallint`, 1<<20)
		return tx.SendBatch(ctx, b).Close()
	}
	for name, fail := range map[string]func(ctx context.Context, tx pgx.Tx) error{
		"rows of the first statement": leaveOpen,
		"rows of the second statement": func(ctx context.Context, tx pgx.Tx) error {
			_, _ = tx.Exec(ctx, `select 1`)
			return leaveOpen(ctx, tx)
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
		err := w.pgxLedger(db, name, func(ctx context.Context, tx pgx.Tx, _ []event) error { return fail(ctx, tx) }).
			Apply(t.Context(), span(0, 0))
		require.Error(t, err, name)
		assert.False(t, isTransient(err), "%s: %v", name, err)
	}
}
