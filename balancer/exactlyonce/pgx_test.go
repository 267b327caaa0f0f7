//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The function's transaction supports everything that a pgx transaction does, in its first statement and later. BEGIN
// and the record's statement are pipelined with the first one.
func TestTransactionsOfPgx(t *testing.T) { //nolint:gocognit // The ways have nothing in common.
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

// If another run has started, nothing that the function does is committed, whatever its first statement is and however
// it handles errors.
func TestReplacedTransactionsOfPgx(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	db := w.pgx(w.url())
	for name, insert := range map[string]func(ctx context.Context, tx pgx.Tx){
		"Exec": func(ctx context.Context, tx pgx.Tx) { _, _ = tx.Exec(ctx, `insert into effects (event) values (1)`) },
		"QueryRow": func(ctx context.Context, tx pgx.Tx) {
			_ = tx.QueryRow(ctx, `insert into effects (event) values (1)`).Scan()
		},
		"SendBatch": func(ctx context.Context, tx pgx.Tx) {
			b := &pgx.Batch{}
			b.Queue(`insert into effects (event) values (1)`).Exec(func(pgconn.CommandTag) error {
				t.Error("the function got a result that is rolled back")
				return nil
			})
			_ = tx.SendBatch(ctx, b).Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			calls := 0
			handle := w.pgxLedger(db, name,
				func(ctx context.Context, tx pgx.Tx, _ []event) error {
					if calls++; calls == 2 {
						insert(ctx, tx)
					}
					return nil
				})
			require.NoError(t, handle.Apply(t.Context(), span(0, 0)))
			w.exec(`update tenure_events set run = run + 1 where stream_id = (select id from tenure_stream where handler = $1)`,
				name)
			require.NoError(t, handle.Apply(t.Context(), span(1, 1)))
			require.Equal(t, 3, calls, "the second call is repeated in another run")
			require.Zero(t, w.number(`select count(*) from effects`))
		})
	}
}

// The function's error counts even if it has left rows open, or pgx cannot encode its values.
func TestErrorsOfPgxCount(t *testing.T) {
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
		"an argument out of range in a later batch": func(ctx context.Context, tx pgx.Tx) error {
			_, _ = tx.Exec(ctx, `select 1`)
			b := &pgx.Batch{}
			b.Queue(`select $1::smallint`, 1)
			b.Queue(`select $1::smallint`, 1<<20)
			return tx.SendBatch(ctx, b).Close()
		},
		"a row that COPY cannot encode": func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, pgx.CopyFromRows([][]any{{"one"}}))
			return err
		},
		"an ignored error before BEGIN": func(ctx context.Context, tx pgx.Tx) error {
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
