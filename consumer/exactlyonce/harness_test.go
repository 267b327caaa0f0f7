//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

// Each test has a [world], which is a Postgres database of its own. Most tests then call ledgers directly, through a
// [process] or [world.openPart], to control the order of calls. They need no etcd, so any number of processes can
// believe that they own the same partition.

func TestMain(m *testing.M) {
	testkit.RaiseParallelism()
	status := m.Run()

	if err := pgtest.CloseShared(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = max(status, 1)
	}

	os.Exit(status)
}

// world is a database with the table "effects", into which a [process] inserts one row for each event that it applies.
type world struct {
	t      *testing.T
	server *pgtest.Server
	client client
	group  tenure.Group
	name   string  // of the database
	db     *sql.DB // for the test's own statements

	// These are optional, and affect the pools that are opened from now on.
	configure    func(*pgx.ConnConfig)
	onPoolFilled func() // makes a pool open all its connections before it is used, and is called after that
}

// newWorld creates a database with settings, such as "synchronous_commit = off".
func newWorld(t *testing.T, c client, settings ...string) *world {
	t.Helper()
	w := newWorldOn(t, c, pgtest.Shared(t))
	for _, setting := range settings {
		w.exec(`alter database ` + w.name + ` set ` + setting)
	}

	return w
}

func newWorldOn(t *testing.T, c client, server *pgtest.Server) *world {
	t.Helper()
	name, err := server.NewDatabase()
	require.NoError(t, err)

	w := &world{
		t:      t,
		server: server,
		client: c,
		group:  tenure.NewGroup("orders", "billing"),
		name:   name,
		db:     pgtest.Open(t, server.URL(name)),
	}
	w.exec(`create table effects (id bigserial, stream text, event bigint, process text)`)

	return w
}

// startServer starts a server that the test may stop or replace.
func startServer(t *testing.T) *pgtest.Server {
	t.Helper()
	pgtest.Shared(t) // fails the test without Postgres

	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })

	return server
}

func (w *world) url() string { return w.server.URL(w.name) }

// urlAs returns the URL for another Postgres user.
func (w *world) urlAs(role string) string {
	return "postgres://" + role + "@" + w.server.Addr() + "/" + w.name + "?sslmode=disable"
}

// startProxy starts a proxy in front of the server, and returns the database's URL through it.
func (w *world) startProxy() (proxy *faultproxy.Proxy, url string) {
	w.t.Helper()
	proxy = faultproxy.New(w.t, w.server.Addr())
	return proxy, pgtest.URL(proxy.Addr(), w.name)
}

func (w *world) partition(id string) *consumer.Partition {
	return &consumer.Partition{Group: w.group, ID: id}
}

func (w *world) exec(statement string) {
	w.t.Helper()
	_, err := w.db.ExecContext(w.t.Context(), statement)
	require.NoError(w.t, err)
}

func (w *world) queryInt(query string, args ...any) (n int) {
	w.t.Helper()
	require.NoError(w.t, w.db.QueryRowContext(w.t.Context(), query, args...).Scan(&n))
	return n
}

// inTransaction executes a statement in a transaction of another program. It is rolled back when the test ends.
func (w *world) inTransaction(statement string) *sql.Tx {
	w.t.Helper()
	tx, err := w.db.BeginTx(w.t.Context(), nil)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = tx.Rollback() })

	_, err = tx.ExecContext(w.t.Context(), statement)
	require.NoError(w.t, err)
	return tx
}

func (w *world) countEffects() int {
	w.t.Helper()
	return w.queryInt(`select count(*) from effects`)
}

// currentEpoch returns the epoch of the only record.
func (w *world) currentEpoch() int {
	w.t.Helper()
	return w.queryInt(`select epoch from tenure_stream`)
}

// countBackends counts the connections to the database that match a condition on pg_stat_activity.
func (w *world) countBackends(condition string) int {
	w.t.Helper()
	return w.queryInt(`select count(*) from pg_stat_activity where datname = current_database() and ` + condition)
}

// requireEffects requires that the given number of events, counted from 0, have one effect each, and no others have.
func (w *world) requireEffects(events int) {
	w.t.Helper()
	require.Equal(w.t, events, w.countEffects())
	require.Equal(w.t, events, w.queryInt(`select count(distinct event) from effects where event < $1`, events))
}

func requireClass(t *testing.T, want retry.Class, err error) {
	t.Helper()
	require.Error(t, err)

	class, _ := retry.ClassOf(err)
	require.Equal(t, want, class, "%v", err)
}

// errOwn is an error of the user's function that has nothing to do with Postgres.
var errOwn = errors.New("no such customer")

// await waits until a condition holds. Unlike require.Eventually, it checks it in the test's goroutine, so the
// condition may use require.
func (w *world) await(what string, holds func() bool) {
	w.t.Helper()
	w.awaitWithin(time.Minute, what, holds)
}

func (w *world) awaitWithin(limit time.Duration, what string, holds func() bool) {
	w.t.Helper()
	for began := time.Now(); !holds(); <-time.After(10 * time.Millisecond) {
		require.Less(w.t, time.Since(began), limit, "timed out waiting until %s", what)
	}
}

// awaitEffects waits until there are at least that many effects.
func (w *world) awaitEffects(effects int) {
	w.t.Helper()
	w.await("the events are applied", func() bool { return w.countEffects() >= effects })
}

// awaitBlocked waits until at least that many statements wait for locks.
func (w *world) awaitBlocked(statements int) {
	w.t.Helper()
	w.await("statements are blocked", func() bool { return w.countBackends(`wait_event_type = 'Lock'`) >= statements })
}

// awaitBlockedTakeover waits until one of the statements of a takeover waits for a lock.
func (w *world) awaitBlockedTakeover() {
	w.t.Helper()
	const isTakeover = `query ~ 'from \(select count|with old as|with newest as|on conflict \(handler'`

	w.await("a takeover is blocked", func() bool {
		return w.countBackends(`wait_event_type = 'Lock' and `+isTakeover) > 0
	})
}

// timeoutContext returns a context that outlasts terminateAfter by far. It only ends a test that would hang.
func timeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// inBackground calls f in a goroutine. wait returns its result. The test does not end before f has returned.
func (w *world) inBackground(f func() error) (wait func() error) {
	returned := make(chan error, 1)
	go func() { returned <- f() }()

	wait = sync.OnceValue(func() error { return <-returned })
	w.t.Cleanup(func() { _ = wait() })
	return wait
}

// execInBackground executes a statement of another program that is expected to block.
func (w *world) execInBackground(ctx context.Context, statement string) (wait func() error) {
	return w.inBackground(func() error {
		_, err := w.db.ExecContext(ctx, statement)
		return err
	})
}

// concurrently calls f with each number from first to last, each in its own goroutine, and returns the results.
func concurrently(first, last int64, f func(n int64) error) []error {
	results := make([]error, last-first+1)

	var calls sync.WaitGroup
	for n := first; n <= last; n++ {
		calls.Go(func() { results[n-first] = f(n) })
	}
	calls.Wait()

	return results
}

func requireNoErrors(t *testing.T, results []error) {
	t.Helper()
	require.NoError(t, errors.Join(results...))
}

// newBarrier returns a function that blocks until it has been called the given number of times, or the test ends.
func (w *world) newBarrier(calls int64) (meet func()) {
	var arrived atomic.Int64
	complete := make(chan struct{})

	return func() {
		if arrived.Add(1) == calls {
			close(complete)
		}

		select {
		case <-complete:
		case <-w.t.Context().Done():
		}
	}
}

// breakpoint pauses the first goroutine that reaches it, as if its process were paused there.
type breakpoint struct {
	world      *world
	wasReached atomic.Bool
	reached    chan struct{}
	resumed    chan struct{}
}

func (w *world) newBreakpoint() *breakpoint {
	return &breakpoint{world: w, reached: make(chan struct{}), resumed: make(chan struct{})}
}

// pause blocks its first caller until resume is called, or the test ends. Later callers pass.
func (b *breakpoint) pause() {
	if b.wasReached.Swap(true) {
		return
	}

	close(b.reached)
	select {
	case <-b.resumed:
	case <-b.world.t.Context().Done():
	}
}

func (b *breakpoint) resume() { close(b.resumed) }

// runUntilPaused calls f in the background, and returns once it is paused at the breakpoint. resume lets f continue,
// and returns its result.
func (b *breakpoint) runUntilPaused(f func() error) (resume func() error) {
	b.world.t.Helper()
	returned := make(chan struct{})
	wait := b.world.inBackground(func() error {
		defer close(returned)
		return f()
	})

	select {
	case <-b.reached:
	case <-returned:
		require.FailNow(b.world.t, "the call has returned before the breakpoint", "%v", wait())
	}

	return func() error {
		b.resume()
		return wait()
	}
}

// ownership is the context of a handler. After expire, it is that of a process that has just resumed from a pause: Err
// finds that the lease has expired, but no timer has fired.
type ownership struct {
	context.Context

	cancel     context.CancelFunc
	hasExpired atomic.Bool
}

func newOwnership(t *testing.T) *ownership {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)

	return &ownership{Context: ctx, cancel: cancel}
}

func (o *ownership) expire() { o.hasExpired.Store(true) }

func (o *ownership) Err() error {
	if o.hasExpired.Load() {
		o.cancel()
	}

	return o.Context.Err()
}
