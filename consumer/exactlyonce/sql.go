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
// SQL returns the same errors as [Pgx]. Pgx is faster: it begins a transaction in one round trip instead of two, and
// the function can send its statements in one [pgx.Batch].
func SQL(ctx context.Context, pool *sql.DB) (*Database[*sql.Tx], error) {
	return open(ctx, sqlDriver{pool: pool})
}

type sqlDriver struct{ pool *sql.DB }

func (d sqlDriver) key() any         { return d.pool }
func (d sqlDriver) connections() int { return d.pool.Stats().MaxOpenConnections }
func (d sqlDriver) opened() int      { return d.pool.Stats().OpenConnections }

func (d sqlDriver) exec(ctx context.Context, text string) error {
	_, err := d.pool.ExecContext(ctx, text)
	return err
}

func (d sqlDriver) row(ctx context.Context, s statement, into ...any) error {
	err := d.pool.QueryRowContext(ctx, s.sql, s.args...).Scan(into...)

	// A read that times out closes its connection, which database/sql then hands to a waiting statement. If many time out
	// together, that statement gets three such connections and fails unsent. It may belong to the takeover that would
	// unblock those reads, so it needs the extra tries that stale connections get.
	if errors.Is(err, sqldriver.ErrBadConn) {
		return connectionFailed(err)
	}

	return scannedSQL(err)
}

func scannedSQL(err error) error {
	if errors.Is(err, sql.ErrNoRows) {
		return errNoRows
	}

	return err
}

func (d sqlDriver) connect(ctx context.Context) (connection[*sql.Tx], error) {
	conn, err := d.pool.Conn(ctx)
	if err != nil {
		return nil, err
	}

	return &sqlConnection{conn: conn}, nil
}

type sqlConnection struct {
	conn  *sql.Conn
	tx    *sql.Tx         // nil if BEGIN has failed
	txCtx context.Context // the context with which tx began
}

// isAbandoned reports whether database/sql may have taken the connection over. When a transaction's context is
// canceled, a goroutine of database/sql rolls it back, and may close the connection. From then on, we only call Close.
// If the rollback fails, it is up to the driver to keep the connection out of the pool, as pgx does.
//
// Call it after Commit or Rollback. If the context is still live then, that goroutine will find the transaction ended,
// and do nothing.
func (c *sqlConnection) isAbandoned() bool {
	return c.tx != nil && c.txCtx.Err() != nil
}

func (c *sqlConnection) begin(ctx context.Context, guard statement) (*sql.Tx, error) {
	c.txCtx = ctx

	var err error
	c.tx, err = c.conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return nil, err
	}

	result, err := c.tx.ExecContext(ctx, guard.sql, guard.args...)
	if err != nil {
		return nil, err
	}

	matched, err := result.RowsAffected()
	if err != nil {
		return nil, err
	}

	if matched == 0 {
		return nil, errReplaced
	}

	return c.tx, nil
}

func (c *sqlConnection) row(ctx context.Context, s statement, into ...any) error {
	return scannedSQL(c.tx.QueryRowContext(ctx, s.sql, s.args...).Scan(into...))
}

func (c *sqlConnection) commit(ctx context.Context) error {
	err := c.tx.Commit()
	switch {
	case err == nil, codeOf(err) != "":
		return err
	case errors.Is(err, pgx.ErrTxCommitRollback):
		return errAborted
	case isEndedByFunction(ctx, err):
		return errEnded
	case c.isAbandoned():
		return err
	}

	// Other drivers, such as lib/pq, report an aborted transaction with their own error. If the connection still works,
	// this was not a lost response.
	if _, lost := c.conn.ExecContext(ctx, `select 1`); lost == nil {
		return fmt.Errorf("%w: %w", errCommitRefused, err)
	}

	return err
}

func (c *sqlConnection) rollback(ctx context.Context) error {
	if c.tx == nil {
		return sqldriver.ErrBadConn
	}

	err := c.tx.Rollback()
	if isEndedByFunction(ctx, err) {
		return errEnded
	}

	return err
}

// isEndedByFunction reports whether err means that the function has called Commit or Rollback. database/sql itself ends
// a transaction only when its context is canceled.
func isEndedByFunction(ctx context.Context, err error) bool {
	return errors.Is(err, sql.ErrTxDone) && ctx.Err() == nil
}

func (c *sqlConnection) release(isStale bool) {
	if isStale && !c.isAbandoned() {
		// database/sql closes a connection for which Raw returns ErrBadConn.
		_ = c.conn.Raw(func(any) error { return sqldriver.ErrBadConn })
	}

	// This returns it to the pool, unless it is closed.
	_ = c.conn.Close()
}

// disconnect waits for a statement that runs with another context, which database/sql cannot interrupt.
func (c *sqlConnection) disconnect() {
	_ = c.tx.Rollback()
	c.release(true)
}

// checkPooler implements driverPool.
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
