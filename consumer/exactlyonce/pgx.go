package exactlyonce

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Pgx returns a [Database] for a pgx pool. It creates the record's tables if they do not exist, see [Schema].
//
// The pool needs at least 2 connections (pgxpool.Config.MaxConns). The transactions of all handlers always leave one
// connection free, even if Pgx is called several times with the same pool. A function may therefore use the pool
// directly, for one query at a time. A connection that the program holds permanently, such as for LISTEN, could take
// the free one, so open it outside the pool.
//
// Pgx returns an error if the server is unreachable, older than Postgres 14 or a standby, if the user lacks a
// privilege, or if a pooler such as PgBouncer loses prepared statements.
func Pgx(ctx context.Context, pool *pgxpool.Pool) (*Database[pgx.Tx], error) {
	return open(ctx, pgxDriver{pool: pool})
}

type pgxDriver struct{ pool *pgxpool.Pool }

func (d pgxDriver) key() any         { return d.pool }
func (d pgxDriver) connections() int { return int(d.pool.Stat().MaxConns()) }
func (d pgxDriver) opened() int      { return int(d.pool.Stat().TotalConns()) }

func (d pgxDriver) exec(ctx context.Context, sql string) error {
	_, err := d.pool.Exec(ctx, sql)
	return err
}

func (d pgxDriver) row(ctx context.Context, s statement, into ...any) error {
	return scanned(d.pool.QueryRow(ctx, s.sql, s.args...).Scan(into...))
}

func scanned(err error) error {
	if errors.Is(err, pgx.ErrNoRows) {
		return errNoRows
	}

	return err
}

func (d pgxDriver) connect(ctx context.Context) (connection[pgx.Tx], error) {
	pooled, err := d.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}

	return &pgxConnection{pooled: pooled, conn: pooled.Conn()}, nil
}

type pgxConnection struct {
	pooled *pgxpool.Conn
	conn   *pgx.Conn // remains usable after disconnect, unlike pooled
	tx     pgx.Tx

	unencodable error // why pgx has closed the connection, see [borrowedTx.SendBatch]
}

// begin sends BEGIN and the guard in one round trip.
//
// Deferring both until the function's first statement would save that round trip. But a function that uses tx.Conn()
// could then run outside the transaction, and commit each statement by itself.
func (c *pgxConnection) begin(ctx context.Context, guard statement) (pgx.Tx, error) {
	batch := &pgx.Batch{}
	batch.BeginTx(pgx.TxOptions{IsoLevel: pgx.ReadCommitted})

	var matched int64
	batch.Queue(guard.sql, guard.args...).Exec(func(tag pgconn.CommandTag) error {
		matched = tag.RowsAffected()
		return nil
	})

	results := c.conn.SendBatch(ctx, batch)
	c.tx = results.Tx()

	if err := results.Close(); err != nil {
		return nil, err
	}

	if matched == 0 {
		return nil, errReplaced
	}

	return borrowedTx{Tx: c.tx, lender: c}, nil
}

// borrowedTx is pgx's transaction, except that the function cannot end it. Otherwise the habit of ending a function
// with "return tx.Commit(ctx)" would commit the effects of a step without its cursor.
type borrowedTx struct {
	pgx.Tx

	lender *pgxConnection
}

func (borrowedTx) Commit(context.Context) error   { return errEnded }
func (borrowedTx) Rollback(context.Context) error { return errEnded }

// SendBatch remembers if pgx closes the connection because of an argument. The function may report that in its own
// words, and the closed connection alone would look like an outage, in which the bad event is retried forever.
func (t borrowedTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	results := t.Tx.SendBatch(ctx, batch)
	if t.Conn().IsClosed() {
		// Closing the results takes nothing from the function: it gets the same error from them.
		if err := results.Close(); isUnencodable(err) {
			t.lender.unencodable = err
		}
	}

	return results
}

func (c *pgxConnection) row(ctx context.Context, s statement, into ...any) error {
	if err := c.checkOpen(); err != nil {
		return err
	}

	return scanned(c.tx.QueryRow(ctx, s.sql, s.args...).Scan(into...))
}

func (c *pgxConnection) commit(ctx context.Context) error {
	if err := c.checkOpen(); err != nil {
		return err
	}

	err := c.tx.Commit(ctx)
	if errors.Is(err, pgx.ErrTxCommitRollback) {
		return errAborted
	}

	return err
}

// rollbackTimeout bounds a rollback on a dead connection. Postgres rolls back when it detects the disconnect, or when
// the next epoch terminates the transaction.
const rollbackTimeout = 5 * time.Second

func (c *pgxConnection) rollback(ctx context.Context) error {
	if err := c.checkOpen(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()

	return c.tx.Rollback(ctx)
}

// checkOpen returns an error unless the connection is ready for the transaction's next statement. It sends nothing.
func (c *pgxConnection) checkOpen() error {
	const outsideTransaction = 'I'

	switch wire := c.conn.PgConn(); {
	case c.unencodable != nil:
		return c.unencodable
	case wire.IsClosed():
		return pgconn.ErrConnClosed
	case wire.IsBusy():
		return errUnread
	case wire.TxStatus() == outsideTransaction:
		return errEnded
	default:
		return nil
	}
}

// release relies on the pool to discard a connection that is closed, busy or still in a transaction.
func (c *pgxConnection) release(isStale bool) {
	if isStale {
		ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
		defer cancel()

		_ = c.conn.Close(ctx)
	}

	c.pooled.Release()
}

// disconnect closes the socket, because the methods of a pgx connection are not safe for concurrent use.
func (c *pgxConnection) disconnect() { _ = c.pooled.Hijack().PgConn().Conn().Close() }

// isUnencodable reports whether pgx could not encode an argument of a batch. Unless that was in the first statement,
// pgx then closes the connection itself (pgx 5.13). Only the error's text names the step that has failed.
func isUnencodable(err error) bool {
	unsent, ok := errors.AsType[pgx.ErrPreprocessingBatch](err)
	return ok && strings.HasPrefix(unsent.Error(), "error preprocessing batch (build)")
}

// checkPooler implements driverPool.
func (d pgxDriver) checkPooler(ctx context.Context) error {
	one, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer one.Release()

	other, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer other.Release()

	return checkPooler(
		func(query string) error { return one.QueryRow(ctx, query, 1).Scan(new(int)) },
		func(f func() error) error { return pgx.BeginFunc(ctx, other, func(pgx.Tx) error { return f() }) })
}
