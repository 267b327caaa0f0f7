//go:build integration

package exactlyonce

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// fillPool handles the first events in calls that use all connections at the same time.
func (p *process) fillPool() {
	p.world.t.Helper()
	var inCalls sync.WaitGroup
	inCalls.Add(connections - 1)
	p.before = func(context.Context, execute, []event) error {
		inCalls.Done()
		inCalls.Wait()
		return nil
	}
	p.handleEach(0, connections-2)
	p.before = nil
}

// handleEach handles the events from first to last in calls that run at the same time.
func (p *process) handleEach(first, last int64) {
	p.world.t.Helper()
	var calls sync.WaitGroup
	for event := first; event <= last; event++ {
		calls.Go(func() { assert.NoError(p.world.t, p.handle(event, event)) })
	}
	calls.Wait()
}

// After a planned switchover, the primary's address still points to the old server for a while, which is now a standby.
// It accepts connections, and they stay open after the address moves to the new server.
func TestDatabase_PlannedSwitchover(t *testing.T) {
	t.Parallel()
	pgtest.Shared(t) // skips the test without Postgres
	former, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, former.Close()) })
	next, err := former.NewStandby()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, next.Close()) })
	address := faultproxy.New(t, former.Addr())

	var consumers []*process
	for _, c := range clients() {
		w := newWorldOn(t, c, former)
		a := w.startAt("a", pgtest.URL(address.Addr(), w.name))
		a.fillPool()
		consumers = append(consumers, a)
	}
	require.NoError(t, former.Stop())
	require.NoError(t, next.Promote())
	require.NoError(t, former.StartAsStandbyOf(next))
	const first = connections - 1
	for _, a := range consumers {
		var calls sync.WaitGroup
		for event := int64(first); event < first+8; event++ {
			calls.Go(func() {
				err := a.handle(event, event)
				assert.True(t, isTransient(err) && strings.Contains(err.Error(), "read-only"), err)
			})
		}
		calls.Wait()
	}
	address.SetTarget(next.Addr())
	for _, a := range consumers {
		a.handleEach(first, first+8)
		a.world.db = pgtest.Open(t, next.URL(a.world.name))
		a.world.requireEffects(first + 9)
	}
}

// PgBouncer in transaction mode may give each transaction a different server connection. Without the right setting, a
// service must refuse to start. With it, the service works, even after a restart.
func TestDatabase_PgBouncer(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)
		defaults := pgtest.URL(pgtest.PgBouncer(t, w.server), w.name)
		url := defaults
		if err := w.tryOpen(url); err != nil { // PgBouncer 1.24 and later keep prepared statements.
			require.ErrorContains(t, err, "add default_query_exec_mode=exec")
			url += "&default_query_exec_mode=exec"
			swapConnections(t, url) // One of them still has the prepared statements.
			require.ErrorContains(t, w.tryOpen(defaults), "add default_query_exec_mode=exec")
		}
		for n, name := range []string{"a", "b", "c"} {
			a := w.startAt(name, url)
			a.handleEach(0, int64(100*n+99))
		}
		w.requireEffects(300)
	})
}

// swapConnections changes which of two connections PgBouncer uses next: the one that was released last.
func swapConnections(t *testing.T, url string) {
	t.Helper()
	db := pgtest.Open(t, url)
	first, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	second, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, first.Rollback())
	require.NoError(t, second.Rollback())
}

// tryOpen opens a database with a new pool.
func (w *world) tryOpen(url string) error {
	if w.client.name == "pgx" {
		_, err := Pgx(w.t.Context(), w.pgxPool(url))
		return err
	}
	_, err := SQL(w.t.Context(), pgtest.Open(w.t, url))
	return err
}

// A migration changes a table whose columns the function reads. Postgres then refuses the prepared statement once on
// each connection.
func TestApply_MigrationAddsColumn(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		a.use("0", func(ctx context.Context, do execute, events []event) error {
			if err := do(ctx, `table effects limit 1`); err != nil {
				return err
			}
			return a.apply(ctx, do, events)
		})
		a.fillPool()
		w.exec(`alter table effects add note text`)
		a.handleEach(connections-1, connections+40)
		w.requireEffects(connections + 41)
	})
}

// A migration changes the type of a column. Each connection has cached the old type, and CopyFrom keeps encoding rows
// for it. That is not the fault of the events.
func TestApply_MigrationChangesTypeOfCopiedColumn(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	l := w.pgxLedger(w.pgx(w.url()), "effects", func(ctx context.Context, tx pgx.Tx, events []event) error {
		rows := pgx.CopyFromRows([][]any{{events[0].Value}})
		_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, rows)
		return err
	})

	for n, columnType := range []string{"bigint", "int", "bigint"} {
		w.exec(`alter table effects alter event type ` + columnType)
		require.NoError(t, l.Apply(t.Context(), span(int64(n), int64(n))), columnType)
	}
	w.requireEffects(3)
}

// A process is paused in a transaction that locks a row which all events change, such as a total. The other process
// uses all of its connections to wait for that row. It must still be able to end the transaction when it takes over.
func TestTakeOver_TerminatesBlockerDespiteFullPool(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create table totals as select 0 as events`)
		count := func(p *process) applyEvents {
			return func(ctx context.Context, do execute, events []event) error {
				if err := do(ctx, `update totals set events = events + $1`, len(events)); err != nil {
					return err
				}
				return p.apply(ctx, do, events)
			}
		}
		a, b := w.start("a"), w.start("b")
		other := &process{world: w, db: b.db} // another partition of b
		a.use("0", count(a))
		b.use("0", count(b))
		other.use("1", count(other))
		resume := a.hold()
		var waiting sync.WaitGroup
		for event := int64(1); event < connections; event++ {
			waiting.Go(func() { assert.NoError(t, other.handle(event, event)) })
		}
		require.Eventually(t, func() bool {
			return w.number(`select count(*) from pg_stat_activity
				where datname = current_database() and wait_event_type = 'Lock'`) == connections-1
		}, time.Minute, 10*time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		assert.NoError(t, b.applyAll(ctx, 0, 0))
		require.NoError(t, resume())
		waiting.Wait()
		w.requireEffects(connections)
		require.Equal(t, connections, w.number(`select events from totals`))
	})
}
