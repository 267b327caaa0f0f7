//go:build integration

package exactlyonce

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

// A planned switchover needs no restart. Connections to the former primary are discarded, because they would stay open
// after the address has moved to the new one.
func TestDatabase_PlannedSwitchover(t *testing.T) {
	t.Parallel()
	former := startServer(t)
	next, err := former.NewStandby()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, next.Close()) })
	address := faultproxy.New(t, former.Addr())

	// A process of each driver has filled its pool with connections to the primary.
	var processes []*process
	for _, c := range clients {
		w := newWorldOn(t, c, former)
		a := w.startAt("a", pgtest.URL(address.Addr(), w.name))
		a.useWholeBudget()
		processes = append(processes, a)
	}

	// The servers swap their roles.
	require.NoError(t, former.Stop())
	require.NoError(t, next.Promote())
	require.NoError(t, former.StartAsStandbyOf(next))

	// The address still points to the former primary, which accepts connections but is read-only.
	for _, a := range processes {
		for _, err := range a.handleConcurrently(budgetUnits, budgetUnits+7) {
			require.ErrorContains(t, err, "read-only")
			requireClass(t, retry.Transient, err)
		}
	}

	// The address moves, and breaks no connection.
	address.SetTarget(next.Addr())
	for _, a := range processes {
		requireNoErrors(t, a.handleConcurrently(budgetUnits, budgetUnits+8))

		a.world.db = pgtest.Open(t, next.URL(a.world.name))
		a.world.requireEffects(budgetUnits + 9)
	}
}

// PgBouncer in transaction mode may give each transaction a different server connection. Without the right setting, a
// service must refuse to start. With it, the service works, even after a restart.
func TestDatabase_PgBouncer(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const advice = "add default_query_exec_mode=exec"
		w := newWorld(t, c)
		w.exec(Schema)
		withDefaults := pgtest.URL(pgtest.PgBouncer(t, w.server), w.name)

		url := withDefaults + "&default_query_exec_mode=exec"
		require.ErrorContains(t, w.tryOpen(withDefaults), advice)

		// A second start must fail too, although a server connection still has the first one's prepared statements.
		swapConnections(t, url)
		require.ErrorContains(t, w.tryOpen(withDefaults), advice)

		// Three processes in turn start at the first event, and each adds 100.
		for i, name := range []string{"a", "b", "c"} {
			requireNoErrors(t, w.startAt(name, url).handleConcurrently(0, int64(100*i+99)))
		}
		w.requireEffects(300)
	})
}

// After a migration has changed a table whose columns the function reads, Postgres refuses the prepared statement once
// on each connection. No call fails because of that.
func TestApply_MigrationAddsColumn(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")

		// The connections have prepared a statement that returns all columns.
		a.use("0", func(ctx context.Context, exec execute, events []event) error {
			if err := exec(ctx, `table effects limit 1`); err != nil {
				return err
			}
			return a.apply(ctx, exec, events)
		})
		a.useWholeBudget()

		w.exec(`alter table effects add note text`)

		requireNoErrors(t, a.handleConcurrently(budgetUnits, budgetUnits+41))
		w.requireEffects(budgetUnits + 42)
	})
}

// After a migration has changed the type of a column, each connection has cached the old type, and CopyFrom keeps
// encoding rows for it. That is not the fault of the events.
func TestApply_MigrationChangesTypeOfCopiedColumn(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	ledger := w.pgxLedger(w.openPgx(w.url()), "0", func(ctx context.Context, tx pgx.Tx, events []event) error {
		rows := pgx.CopyFromRows([][]any{{events[0].Value}})
		_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, rows)
		return err
	})

	// The column is narrowed, and widened again.
	for i, columnType := range []string{"bigint", "int", "bigint"} {
		w.exec(`alter table effects alter event type ` + columnType)
		require.NoError(t, ledger.Apply(t.Context(), span(int64(i), int64(i))), columnType)
	}

	w.requireEffects(3)
}

// budgetUnits is how many calls of a process can have a transaction at the same time.
const budgetUnits = connections - 1

// useWholeBudget handles the first budgetUnits events, each on its own connection.
func (p *process) useWholeBudget() {
	p.world.t.Helper()
	awaitOtherCalls := p.world.newBarrier(budgetUnits)
	p.beforeCommit = func(context.Context, execute) error {
		awaitOtherCalls()
		return nil
	}

	requireNoErrors(p.world.t, p.handleConcurrently(0, budgetUnits-1))
	p.beforeCommit = nil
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
