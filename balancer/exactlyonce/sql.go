package exactlyonce

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// SQL returns a [Database] for a database/sql pool, with a driver such as pgx or lib/pq. It creates the record's tables
// if they do not exist, see [Schema].
//
// Size the pool first: call [sql.DB.SetMaxOpenConns] with 2 or more, and [sql.DB.SetMaxIdleConns] with the same number,
// or most transactions open a new connection. As with [Pgx], transactions leave one connection free, even if SQL is
// called several times with the same pool.
//
// SQL returns the same errors as [Pgx]. Pgx is faster, because it pipelines the first statements of a transaction.
func SQL(ctx context.Context, pool *sql.DB) (*Database[*sql.Tx], error) {
	return open(ctx, sqlDriver{pool})
}

type sqlDriver struct{ pool *sql.DB }

func (d sqlDriver) key() any         { return d.pool }
func (d sqlDriver) connections() int { return d.pool.Stats().MaxOpenConnections }

// reset implements driver. A pool of database/sql cannot be reset.
func (d sqlDriver) reset() (left int) { return d.pool.Stats().OpenConnections }

func (d sqlDriver) exec(ctx context.Context, text string) error {
	_, err := d.pool.ExecContext(ctx, text)
	return err
}

func (d sqlDriver) row(ctx context.Context, s statement, into ...any) error {
	return scannedSQL(d.pool.QueryRowContext(ctx, s.sql, s.args...).Scan(into...))
}

func scannedSQL(err error) error {
	if errors.Is(err, sql.ErrNoRows) {
		return errNoRows
	}
	return err
}

func (d sqlDriver) begin(ctx context.Context, guard statement) (transaction[*sql.Tx], error) {
	conn, err := d.pool.Conn(ctx)
	if err != nil {
		return nil, err
	}
	t := &sqlTx{conn: conn}
	if t.Tx, err = conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted}); err != nil {
		_ = conn.Close() // returns it to the pool
		return nil, err
	}
	guarded, err := t.ExecContext(ctx, guard.sql, guard.args...)
	if err == nil {
		var rows int64
		if rows, err = guarded.RowsAffected(); err == nil && rows == 0 {
			err = errReplaced
		}
	}
	t.guardFailed = err
	return t, err
}

type sqlTx struct {
	*sql.Tx

	conn        *sql.Conn
	guardFailed error
}

func (t *sqlTx) tx() *sql.Tx                    { return t.Tx }
func (t *sqlTx) start(context.Context) error    { return nil }
func (t *sqlTx) failures() (guard, first error) { return t.guardFailed, nil }

func (t *sqlTx) row(ctx context.Context, s statement, into ...any) error {
	return scannedSQL(t.QueryRowContext(ctx, s.sql, s.args...).Scan(into...))
}

func (t *sqlTx) commit(ctx context.Context) error {
	defer func() { _ = t.conn.Close() }()
	err := t.Commit()
	switch {
	case errors.Is(err, pgx.ErrTxCommitRollback):
		return errAborted
	case err == nil, codeOf(err) != "", errors.Is(err, sql.ErrTxDone):
		return err
	}
	// Other drivers, such as lib/pq, report an aborted transaction with their own error. If the connection still works,
	// this was not a lost response.
	if _, lost := t.conn.ExecContext(ctx, `select 1`); lost == nil {
		return fmt.Errorf("%w: %w", errCommitRefused, err)
	}
	return err
}

func (t *sqlTx) rollback(_ context.Context, isStale bool) error {
	err := t.Rollback()
	if errors.Is(err, sql.ErrTxDone) {
		err = nil
	}
	if isStale {
		_ = t.conn.Raw(func(any) error { return sqldriver.ErrBadConn }) // closes it
	}
	_ = t.conn.Close()
	return err
}

// disconnect waits for a statement that runs with another context, which database/sql cannot interrupt.
func (t *sqlTx) disconnect() { _ = t.rollback(context.Background(), true) }

// checkPooler implements driver.
func (d sqlDriver) checkPooler(ctx context.Context) error {
	one, err := d.pool.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = one.Close() }()
	other, err := d.pool.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = other.Close() }()
	return checkPooler(
		func(query string) error { return one.QueryRowContext(ctx, query, 1).Scan(new(int)) },
		func(f func() error) error {
			tx, err := other.BeginTx(ctx, nil)
			if err != nil {
				return err
			}
			defer func() { _ = tx.Rollback() }()
			return f()
		})
}
