//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

func TestMain(m *testing.M) {
	testkit.RaiseParallelism()
	status := m.Run()
	if err := pgtest.CloseShared(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = max(status, 1)
	}
	os.Exit(status)
}

// execute executes a statement in the transaction of a call.
type execute func(ctx context.Context, statement string, args ...any) error

// event has its sequence number as its value.
type event = consumer.Event[int64]

// span returns the events from first to last.
func span(first, last int64) []event {
	var events []event
	for n := first; n <= last; n++ {
		events = append(events, event{Value: n, Position: tenure.At(n)})
	}
	return events
}

func isTransient(err error) bool {
	class, _ := retry.ClassOf(err)
	return class == retry.Transient
}

// client is a Postgres driver. open returns a database with its own pool.
type client struct {
	name string
	open func(w *world, url string) database
}

type (
	applyEvents func(ctx context.Context, do execute, events []event) error
	applyStep   func(ctx context.Context, do execute, part job.Part, cursor *int) (done bool, err error)
)

// database is a Database of any driver. Most tests call its ledgers directly, to control the order of calls.
type database interface {
	events(name string, size int, apply applyEvents) consumer.Handler[int64]
	steps(name string, step applyStep) job.Handler
	eventLedger(name string, p *consumer.Partition, apply applyEvents) consumer.Ledger[int64]
	partLedger(name string, part job.Part, step applyStep) job.Ledger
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

func (d databaseOf[Tx]) events(name string, size int, apply applyEvents) consumer.Handler[int64] {
	return Events(d.db, name, size, time.Millisecond, d.apply(apply))
}

func (d databaseOf[Tx]) steps(name string, step applyStep) job.Handler {
	return Steps(d.db, name, d.step(step))
}

func (d databaseOf[Tx]) eventLedger(name string, p *consumer.Partition, apply applyEvents) consumer.Ledger[int64] {
	return newEventLedger(d.db, name, p, d.apply(apply))
}

//nolint:ireturn // The type depends on the driver.
func (d databaseOf[Tx]) partLedger(name string, part job.Part, step applyStep) job.Ledger {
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

func clients() []client {
	return []client{
		{"pgx", func(w *world, url string) database { return databaseOf[pgx.Tx]{w.pgx(url), usePgx} }},
		{"database/sql", func(w *world, url string) database { return databaseOf[*sql.Tx]{w.sql(url), useSQL} }},
	}
}

// forEachClient runs a test with each driver at the same time.
func forEachClient(t *testing.T, test func(t *testing.T, c client)) {
	t.Helper()
	t.Parallel()
	for _, c := range clients() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

// world is a database with the effects of events, and the partition that they are from. The function apply inserts one
// effect for each event.
type world struct {
	t      *testing.T
	server *pgtest.Server
	client client
	group  tenure.Group
	name   string
	db     *sql.DB

	opened    func()                // if not nil, pools open all connections at once, and then call it
	configure func(*pgx.ConnConfig) // if not nil, it changes the settings of pools that are opened from now on
}

// newWorld creates a database with settings, such as "synchronous_commit = off".
func newWorld(t *testing.T, c client, settings ...string) *world {
	t.Helper()
	return newWorldOn(t, c, pgtest.Shared(t), settings...)
}

func newWorldOn(t *testing.T, c client, server *pgtest.Server, settings ...string) *world {
	t.Helper()
	name, err := server.NewDatabase()
	require.NoError(t, err)
	w := &world{
		t: t, server: server, client: c, group: tenure.NewGroup("orders", "billing"), name: name,
		db: pgtest.Open(t, server.URL(name)),
	}
	w.exec(`create table effects (id bigserial, stream text, event bigint, process text)`)
	for _, setting := range settings {
		w.exec(`alter database ` + name + ` set ` + setting)
	}
	return w
}

func (w *world) url() string { return w.server.URL(w.name) }

// open returns the database with a new pool.
//
//nolint:ireturn // The type depends on the driver.
func (w *world) open() database { return w.client.open(w, w.url()) }

func (w *world) partition(id string) *consumer.Partition {
	return &consumer.Partition{Group: w.group, ID: id}
}

// pgxLedger returns a ledger of partition 0 whose function gets the driver's own transaction.
func (w *world) pgxLedger(
	db *Database[pgx.Tx], name string, apply func(context.Context, pgx.Tx, []event) error,
) *eventLedger[pgx.Tx, int64] {
	return newEventLedger(db, name, w.partition("0"), apply)
}

// connections is the size of each pool.
const connections = 12

func (w *world) pgxPool(url string) *pgxpool.Pool {
	w.t.Helper()
	config, err := pgxpool.ParseConfig(url)
	require.NoError(w.t, err)
	config.MaxConns = connections
	if w.configure != nil {
		w.configure(config.ConnConfig)
	}
	pool, err := pgxpool.NewWithConfig(w.t.Context(), config)
	require.NoError(w.t, err)
	w.t.Cleanup(pool.Close)
	return pool
}

func (w *world) pgx(url string) *Database[pgx.Tx] {
	w.t.Helper()
	pool := w.pgxPool(url)
	if w.opened != nil {
		var all []*pgxpool.Conn
		for range connections {
			conn, err := pool.Acquire(w.t.Context())
			require.NoError(w.t, err)
			all = append(all, conn)
		}
		for _, conn := range all {
			conn.Release()
		}
		w.opened()
	}
	db, err := Pgx(w.t.Context(), pool)
	require.NoError(w.t, err)
	return db
}

func (w *world) sql(url string) *Database[*sql.Tx] {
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
	if w.opened != nil {
		var all []*sql.Conn
		for range connections {
			conn, err := pool.Conn(w.t.Context())
			require.NoError(w.t, err)
			all = append(all, conn)
		}
		for _, conn := range all {
			require.NoError(w.t, conn.Close())
		}
		w.opened()
	}
	db, err := SQL(w.t.Context(), pool)
	require.NoError(w.t, err)
	return db
}

func (w *world) exec(statement string) {
	w.t.Helper()
	_, err := w.db.ExecContext(w.t.Context(), statement)
	require.NoError(w.t, err)
}

func (w *world) number(query string, args ...any) (n int) {
	w.t.Helper()
	require.NoError(w.t, w.db.QueryRowContext(w.t.Context(), query, args...).Scan(&n))
	return n
}

// requireEffects requires that the events from 0 on have one effect each.
func (w *world) requireEffects(events int) {
	w.t.Helper()
	require.Equal(w.t, events, w.number(`select count(*) from effects`))
	require.Equal(w.t, events, w.number(`select count(distinct event) from effects where event < $1`, events))
}

// awaitLock waits until a statement waits for a lock.
func (w *world) awaitLock() {
	w.t.Helper()
	w.awaitLocks(1)
}

// awaitLocks waits until at least that many statements wait for locks.
func (w *world) awaitLocks(statements int) {
	w.t.Helper()
	require.Eventually(w.t, func() bool {
		return w.number(`select count(*) from pg_stat_activity
			where datname = current_database() and wait_event_type = 'Lock'`) >= statements
	}, time.Minute, 10*time.Millisecond)
}

// awaitTakeover waits until one of the statements of a takeover waits for a lock.
func (w *world) awaitTakeover() {
	w.t.Helper()
	require.Eventually(w.t, func() bool {
		return w.number(`select count(*) from pg_stat_activity where datname = current_database()
			and wait_event_type = 'Lock' and query ~ 'from \(select count|with old as|with newest as|on conflict \(handler'`) > 0
	}, time.Minute, 10*time.Millisecond)
}

// inTransaction executes a statement in a transaction of another program, which stays open until the test ends.
func (w *world) inTransaction(statement string) *sql.Tx {
	w.t.Helper()
	tx, err := w.db.BeginTx(w.t.Context(), nil)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = tx.Rollback() })

	_, err = tx.ExecContext(w.t.Context(), statement)
	require.NoError(w.t, err)
	return tx
}

// process is a process with its own connections, which believes that it owns partition 0.
type process struct {
	world      *world
	name       string
	db         database
	ledger     consumer.Ledger[int64]
	generation string
	before     func(ctx context.Context, do execute, events []event) error // COMMIT
	calls      atomic.Int64
	duplicates atomic.Int64
	held       atomic.Pointer[heldCall] // the next call, if it is held
}

// heldCall is a call of apply that waits before it returns.
type heldCall struct{ inCall, proceed chan struct{} }

// hold calls the handler with event 0, and returns when apply has inserted its effect. finish lets the first call of
// apply return, and returns what the handler does.
func (p *process) hold() (finish func() error) {
	p.world.t.Helper()
	h := &heldCall{make(chan struct{}), make(chan struct{})}
	p.held.Store(h)
	returned := make(chan error, 1)
	go func() { returned <- p.handle(0, 0) }()
	select {
	case <-h.inCall:
	case err := <-returned:
		require.FailNow(p.world.t, "the handler has returned", "%v", err)
	}
	finish = sync.OnceValue(func() error {
		close(h.proceed)
		return <-returned
	})
	p.world.t.Cleanup(func() { _ = finish() }) // even if the test has failed
	return finish
}

func (w *world) start(name string) *process {
	w.t.Helper()
	return w.startAt(name, w.url())
}

func (w *world) startAt(name, url string) *process {
	w.t.Helper()
	p := &process{world: w, name: name, db: w.client.open(w, url)}
	p.use("0", p.apply)
	return p
}

// observable is an eventLedger of any driver.
type observable interface{ observeDuplicates(sum *atomic.Int64) }

func (l *eventLedger[Tx, T]) observeDuplicates(sum *atomic.Int64) {
	l.countDuplicates = func(events int) { sum.Add(int64(events)) }
}

// use replaces the process's ledger.
func (p *process) use(partition string, apply applyEvents) {
	p.ledger = p.db.eventLedger("effects", p.world.partition(partition), apply)

	ledger, ok := p.ledger.(observable)
	require.True(p.world.t, ok)
	ledger.observeDuplicates(&p.duplicates)
}

// resume replaces the process's ledger with one that has resumed in a generation.
func (p *process) resume(generation string, adopt bool) {
	p.world.t.Helper()
	p.use("0", p.apply)
	require.NoError(p.world.t, p.ledger.Resume(p.world.t.Context(), generation, adopt))

	p.generation = p.ledger.Record().Generation
}

func (p *process) apply(ctx context.Context, do execute, events []event) error {
	p.calls.Add(1)
	for _, event := range events {
		err := do(ctx, `insert into effects (stream, event, process) values ($1, $2, $3)`,
			event.Position.Generation(), event.Value, p.name)
		if err != nil {
			return err
		}
	}
	if h := p.held.Swap(nil); h != nil {
		close(h.inCall)
		<-h.proceed
		return nil
	}
	if p.before != nil {
		return p.before(ctx, do, events)
	}
	return nil
}

func (p *process) applyAll(ctx context.Context, first, last int64) error {
	events := span(first, last)
	for i := range events {
		events[i].Position = events[i].Position.WithGeneration(p.generation)
	}
	return p.ledger.Apply(ctx, events)
}

// handle handles the events from first to last in one call.
func (p *process) handle(first, last int64) error {
	return p.applyAll(p.world.t.Context(), first, last)
}
