//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
)

// database/sql disposes of a canceled transaction's connection. A call must neither probe nor discard it.
func TestSQL_LeavesCanceledConnectionToPool(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[1])
	config, err := pgx.ParseConfig(w.url())
	require.NoError(t, err)

	connector := &countingConnector{Connector: stdlib.GetConnector(*config)}
	pool := sql.OpenDB(connector)
	defer func() { _ = pool.Close() }()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	conn, err := sqlDriver{pool: pool}.connect(ctx)
	require.NoError(t, err)
	_, err = conn.begin(ctx, statement{sql: `insert into effects (event) values (0)`})
	require.NoError(t, err)

	cancel()
	require.Error(t, conn.commit(ctx))
	conn.release(true)

	require.EqualValues(t, 1, connector.statements.Load(), "only the guard")
	require.Zero(t, connector.closes.Load())
	require.Zero(t, pool.Stats().InUse)
	w.requireEffects(0)
}

// database/sql tries three connections for each of our tries, and all may have been closed by reads that timed out.
func TestSQL_RetriesReadAfterStaleConnections(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[1])
	config, err := pgx.ParseConfig(w.url())
	require.NoError(t, err)

	connector := &countingConnector{Connector: stdlib.GetConnector(*config)}
	pool := sql.OpenDB(connector)
	defer func() { _ = pool.Close() }()

	db, err := SQL(t.Context(), pool)
	require.NoError(t, err)
	a := &process{world: w, db: databaseOf[*sql.Tx]{db, useSQL}}
	a.resume("", true)

	for range 3 * maxTries {
		busy, err := pool.Conn(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { _ = busy.Close() })
	}

	connector.stale.Store(3 * maxTries)
	require.NoError(t, a.ledger.Verify(t.Context()))
}

// countingConnector counts what is done with its connections.
type countingConnector struct {
	sqldriver.Connector

	statements atomic.Int64
	closes     atomic.Int64
	stale      atomic.Int64 // how many more queries find their connection closed
}

func (c *countingConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	typed, _ := conn.(*stdlib.Conn)
	return countingConn{Conn: typed, counts: c}, err
}

type countingConn struct {
	*stdlib.Conn

	counts *countingConnector
}

// IsValid makes database/sql keep the connection after a rollback, so that every Close is ours.
func (countingConn) IsValid() bool { return true }

func (c countingConn) ExecContext(
	ctx context.Context, query string, args []sqldriver.NamedValue,
) (sqldriver.Result, error) {
	c.counts.statements.Add(1)
	return c.Conn.ExecContext(ctx, query, args)
}

func (c countingConn) QueryContext(
	ctx context.Context, query string, args []sqldriver.NamedValue,
) (sqldriver.Rows, error) {
	if c.counts.stale.Add(-1) >= 0 {
		return nil, sqldriver.ErrBadConn
	}
	return c.Conn.QueryContext(ctx, query, args)
}

func (c countingConn) Close() error {
	c.counts.closes.Add(1)
	return c.Conn.Close()
}
