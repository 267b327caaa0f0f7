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
	w := newWorld(t, sqlClient)
	connector := &countingConnector{Connector: w.newConnector()}
	pool := w.openConnector(connector)

	// A transaction has begun.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	conn, err := sqlDriver{pool: pool}.connect(ctx)
	require.NoError(t, err)
	_, err = conn.begin(ctx, statement{sql: `insert into effects (event) values (0)`})
	require.NoError(t, err)

	// Its context is canceled, so its COMMIT fails, and the call considers the connection stale.
	cancel()
	require.Error(t, conn.commit(ctx))
	conn.release(true)

	// The connection is back in the pool, and the guard was its only statement.
	require.EqualValues(t, 1, connector.statements.Load())
	require.Zero(t, connector.closes.Load())
	require.Zero(t, pool.Stats().InUse)
	w.requireEffects(0)
}

// database/sql tries three connections for each of our tries, and all may have been closed by reads that timed out. So
// a read gets an extra try for each connection of the pool.
func TestSQL_RetriesReadAfterStaleConnections(t *testing.T) {
	t.Parallel()
	const staleConnections = 3 * maxTries
	w := newWorld(t, sqlClient)
	connector := &countingConnector{Connector: w.newConnector()}
	pool := w.openConnector(connector)
	a := w.startOnPool(pool)
	a.claim("")

	// Other reads hold many connections.
	for range staleConnections {
		busy, err := pool.Conn(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { _ = busy.Close() })
	}

	// As many queries find their connection closed, which uses up the regular tries.
	connector.stale.Store(staleConnections)
	require.NoError(t, a.ledger.Verify(t.Context()))
}

// newConnector returns pgx's connector for database/sql, for a test to wrap.
func (w *world) newConnector() sqldriver.Connector {
	w.t.Helper()
	config, err := pgx.ParseConfig(w.url())
	require.NoError(w.t, err)
	return stdlib.GetConnector(*config)
}

// openConnector returns a pool without a limit, which is closed when the test ends.
func (w *world) openConnector(connector sqldriver.Connector) *sql.DB {
	pool := sql.OpenDB(connector)
	w.t.Cleanup(func() { _ = pool.Close() })
	return pool
}

func (w *world) startOnPool(pool *sql.DB) *process {
	w.t.Helper()
	db, err := SQL(w.t.Context(), pool)
	require.NoError(w.t, err)
	return w.startWith("a", databaseOf[*sql.Tx]{db, useSQL})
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
