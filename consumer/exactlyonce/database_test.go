//go:build integration

package exactlyonce

import (
	"context"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// Each name has its own record.
func TestRecord_IsSeparateForEachName(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		counted := 0
		count := func(name string) error {
			return a.db.eventLedger(name, w.partition("0"), func(_ context.Context, _ execute, events []event) error {
				counted += len(events)
				return nil
			}).Apply(t.Context(), span(0, 1))
		}
		require.NoError(t, a.handle(0, 1))
		require.NoError(t, count("count"))
		require.Equal(t, 2, counted)
		require.NoError(t, count("count"))
		require.NoError(t, count("effects"))
		require.Equal(t, 2, counted)
		w.requireEffects(2)
	})
}

// A function can query the pool while it has a transaction.
func TestDatabase_FunctionMayUsePool(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	config, err := pgxpool.ParseConfig(w.url())
	require.NoError(t, err)
	config.MaxConns = 3
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Pgx(t.Context(), pool)
	require.NoError(t, err)
	var inCalls sync.WaitGroup // as many as can run at the same time
	inCalls.Add(2)
	handle := w.pgxLedger(db, "prices",
		func(ctx context.Context, tx pgx.Tx, events []event) error {
			if _, err := tx.Exec(ctx, `select 1`); err != nil {
				return err
			}
			if events[0].Value < 2 {
				inCalls.Done()
				inCalls.Wait()
			}
			return pool.QueryRow(ctx, `select 250`).Scan(new(int))
		})
	var calls sync.WaitGroup
	for n := range int64(2) {
		calls.Go(func() {
			assert.NoError(t, handle.Apply(t.Context(), span(n, n)))
		})
	}
	calls.Wait()
	for n := range int64(20) {
		calls.Go(func() {
			assert.NoError(t, handle.Apply(t.Context(), span(n+2, n+2)))
		})
	}
	calls.Wait()

	config.MaxConns = 1
	one, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer one.Close()
	_, err = Pgx(t.Context(), one)
	require.ErrorContains(t, err, "allow 2 or more")
}

// A function may change the search_path of its connection, which the pool then gives to other calls.
func TestRecord_IgnoresSearchPathChanges(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create schema tenant; create table tenant.effects (like effects including all)`)
		a := w.start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			return do(ctx, `set search_path = tenant`)
		}
		for event := range int64(5) {
			require.NoError(t, a.handle(event, event))
		}
		require.NoError(t, w.start("b").handle(0, 5))
		require.Equal(t, 6, w.number(`select (select count(*) from effects) + (select count(*) from tenant.effects)`))
	})
}

func TestDatabase_MissingColumnFailsEarly(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)
		w.exec(`alter table tenure_events drop column version`)
		require.ErrorContains(t, w.tryOpen(w.url()), "public.tenure_events has the columns of exactlyonce.Schema")
	})
}

// An idle partition has started with new tables, and a restore replaces them.
func TestVerify_EmptyRecordDetectsReplacedTables(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		l := w.start("a").db.eventLedger("orders", w.partition("0"), nil)
		require.NoError(t, l.Resume(t.Context(), "", true))
		require.NoError(t, l.Verify(t.Context()))
		require.Equal(t, "orders", l.Record().Name)

		w.exec(`truncate tenure_stream, tenure_events; update tenure_identity set id = gen_random_uuid()`)
		require.ErrorContains(t, l.Verify(t.Context()), "its tables were replaced")
	})
}

// A service needs neither to own the record's tables nor the privilege to create tables.
func TestDatabase_WorksForUnprivilegedUser(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		role := "service_" + w.name
		w.exec(`create role ` + role + ` login; grant insert, select on effects to ` + role + `;
			grant usage on sequence effects_id_seq to ` + role)
		url := "postgres://" + role + "@" + pgtest.Shared(t).Addr() + "/" + w.name + "?sslmode=disable"
		require.ErrorContains(t, w.tryOpen(url), "execute exactlyonce.Schema")
		w.exec(Schema)
		require.ErrorContains(t, w.tryOpen(url), "grant select, insert, update, delete on them")
		w.exec(`grant select on tenure_identity to ` + role)
		require.ErrorContains(t, w.tryOpen(url), "grant select, insert, update, delete on public.tenure_")
		w.exec(`grant select, insert, update, delete on tenure_identity, tenure_stream, tenure_events, tenure_part,
			tenure_forget
			to ` + role)
		require.NoError(t, w.startAt("a", url).handle(0, 9))
		require.NoError(t, w.startAt("b", url).handle(5, 10))
		w.requireEffects(11)
	})
}

// After a planned switchover, the old primary is a standby. The pool's connections to it remain open, but are
// read-only.
func TestDatabase_ReplacesConnectionsToFormerPrimary(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)
		w.exec(`alter database ` + w.name + ` set default_transaction_read_only = on`)
		w.opened = func() { w.exec(`alter database ` + w.name + ` reset default_transaction_read_only`) }
		require.NoError(t, w.start("a").handle(0, 0))
		w.requireEffects(1)
	})
}
