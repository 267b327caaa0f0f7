//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/driver"
)

// connections is the size of each pool.
const connections = 12

// client is a Postgres driver. open returns a database with its own pool.
type client struct {
	name string
	open func(w *world, url string) database
}

var (
	pgxClient = client{"pgx", func(w *world, url string) database {
		return databaseOf[pgx.Tx]{w.openPgx(url), usePgx}
	}}
	sqlClient = client{"database/sql", func(w *world, url string) database {
		return databaseOf[*sql.Tx]{w.openSQL(url), useSQL}
	}}

	clients = []client{pgxClient, sqlClient}
)

// forEachClient runs a test with each driver, in parallel.
func forEachClient(t *testing.T, test func(t *testing.T, c client)) {
	t.Helper()
	t.Parallel()

	for _, c := range clients {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

type (
	// execute executes a statement in the transaction of a call, with any driver.
	execute func(ctx context.Context, statement string, args ...any) error

	// These are a user's functions, for any driver.
	applyEvents func(ctx context.Context, exec execute, events []event) error
	applyStep   func(ctx context.Context, exec execute, part job.Part, cursor *int) (done bool, err error)

	// work is what such a function does in its transaction, whatever its events or its cursor.
	work func(ctx context.Context, exec execute) error
)

// database is a [Database] of any driver.
type database interface {
	events(size int, apply applyEvents) consumer.Handler[int64]
	steps(name string, step applyStep) job.Handler
	eventLedger(p *consumer.Partition, apply applyEvents) driver.EventLedger[event]
	partLedger(name string, part job.Part, step applyStep) driver.PartLedger
}

type databaseOf[Tx any] struct {
	db  *Database[Tx]
	use func(tx Tx) execute
}

func (d databaseOf[Tx]) apply(apply applyEvents) func(context.Context, Tx, []event) error {
	return func(ctx context.Context, tx Tx, events []event) error { return apply(ctx, d.use(tx), events) }
}

func (d databaseOf[Tx]) step(step applyStep) func(context.Context, Tx, job.Part, *int) (bool, error) {
	return func(ctx context.Context, tx Tx, part job.Part, cursor *int) (bool, error) {
		return step(ctx, d.use(tx), part, cursor)
	}
}

func (d databaseOf[Tx]) events(size int, apply applyEvents) consumer.Handler[int64] {
	return Events(d.db, size, time.Millisecond, d.apply(apply))
}

func (d databaseOf[Tx]) steps(name string, step applyStep) job.Handler {
	return Steps(d.db, name, d.step(step))
}

func (d databaseOf[Tx]) eventLedger(p *consumer.Partition, apply applyEvents) driver.EventLedger[event] {
	return newEventLedger(d.db, p, d.apply(apply))
}

//nolint:ireturn // The type depends on the driver.
func (d databaseOf[Tx]) partLedger(name string, part job.Part, step applyStep) driver.PartLedger {
	return &partLedger[Tx, int]{db: d.db, name: name, part: part, step: d.step(step)}
}

func usePgx(tx pgx.Tx) execute {
	return func(ctx context.Context, statement string, args ...any) error {
		_, err := tx.Exec(ctx, statement, args...)
		return err
	}
}

func useSQL(tx *sql.Tx) execute {
	return func(ctx context.Context, statement string, args ...any) error {
		_, err := tx.ExecContext(ctx, statement, args...)
		return err
	}
}

// open returns the database with a new pool.
//
//nolint:ireturn // The type depends on the driver.
func (w *world) open() database { return w.client.open(w, w.url()) }

// tryOpen opens the database with a new pool, and returns the error.
func (w *world) tryOpen(url string) error {
	w.t.Helper()
	if w.client.name == pgxClient.name {
		_, err := Pgx(w.t.Context(), w.newPgxPool(url, connections))
		return err
	}

	_, err := SQL(w.t.Context(), pgtest.Open(w.t, url))
	return err
}

func (w *world) newPgxPool(url string, size int32) *pgxpool.Pool {
	w.t.Helper()
	config, err := pgxpool.ParseConfig(url)
	require.NoError(w.t, err)

	config.MaxConns = size
	if w.configure != nil {
		w.configure(config.ConnConfig)
	}

	pool, err := pgxpool.NewWithConfig(w.t.Context(), config)
	require.NoError(w.t, err)
	w.t.Cleanup(pool.Close)

	return pool
}

func (w *world) openPgx(url string) *Database[pgx.Tx] {
	w.t.Helper()
	pool := w.newPgxPool(url, connections)
	if w.onPoolFilled != nil {
		fillPool(w, pgxDriver{pool: pool})
	}

	db, err := Pgx(w.t.Context(), pool)
	require.NoError(w.t, err)
	return db
}

func (w *world) openSQL(url string) *Database[*sql.Tx] {
	w.t.Helper()
	config, err := pgx.ParseConfig(url)
	require.NoError(w.t, err)
	if w.configure != nil {
		w.configure(config)
	}

	pool := stdlib.OpenDB(*config)
	w.t.Cleanup(func() { _ = pool.Close() })
	pool.SetMaxOpenConns(connections)
	pool.SetMaxIdleConns(connections)
	if w.onPoolFilled != nil {
		fillPool(w, sqlDriver{pool: pool})
	}

	db, err := SQL(w.t.Context(), pool)
	require.NoError(w.t, err)
	return db
}

// fillPool opens all connections of a pool, leaves them idle, and calls w.onPoolFilled.
func fillPool[Tx any](w *world, pool driverPool[Tx]) {
	w.t.Helper()

	var all []connection[Tx]
	for range connections {
		conn, err := pool.connect(w.t.Context())
		require.NoError(w.t, err)
		all = append(all, conn)
	}

	for _, conn := range all {
		conn.release(false)
	}

	w.onPoolFilled()
}

// pgxLedger returns a ledger whose function gets the driver's own transaction.
func (w *world) pgxLedger(
	db *Database[pgx.Tx], partition string, apply func(context.Context, pgx.Tx, []event) error,
) *eventLedger[pgx.Tx, int64] {
	return newEventLedger(db, w.partition(partition), apply)
}

// applyWith applies event 0 with a function that gets the driver's own transaction.
func applyWith[Tx any](w *world, db *Database[Tx], partition string, f func(context.Context, Tx) error) error {
	apply := func(ctx context.Context, tx Tx, _ []event) error { return f(ctx, tx) }
	return newEventLedger(db, w.partition(partition), apply).Apply(w.t.Context(), span(0, 0))
}

// stepWith takes the only step of a part with a function that gets the driver's own transaction.
func stepWith[Tx any](w *world, db *Database[Tx], name string, f func(context.Context, Tx) error) error {
	step := func(ctx context.Context, tx Tx, _ job.Part, _ *int) (bool, error) { return true, f(ctx, tx) }
	return takeStep(w.t.Context(), &partLedger[Tx, int]{db: db, name: name, part: w.part(), step: step})
}
