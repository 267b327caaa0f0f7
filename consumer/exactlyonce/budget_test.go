//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// All databases on a pool together leave one connection free. Otherwise each connection could be held by a function
// that waits for another one, to query the pool.
func TestBudget_SharedPoolKeepsOneConnectionFree(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		ctx := timeoutContext(t)

		// Independent packages open the same pool of two connections. Their functions also query it.
		pool := w.newSharedPool(2)
		first := pool.open()
		second := pool.open()
		inFirstCall := w.newBreakpoint()
		handle := func(db database, n int64) error {
			apply := func(ctx context.Context, exec execute, _ []event) error {
				err := exec(ctx, `insert into effects (event) values ($1)`, n)
				inFirstCall.pause()
				return errors.Join(err, pool.query(ctx))
			}
			return db.eventLedger(w.partition(strconv.FormatInt(n, 10)), apply).Apply(ctx, span(0, 0))
		}

		// One call uses the whole budget. The second package's call waits, and so does a third that is only starting.
		finishFirst := inFirstCall.runUntilPaused(func() error { return handle(first, 0) })
		secondHandled := w.inBackground(func() error { return handle(second, 1) })
		thirdHandled := w.inBackground(func() error {
			third, err := pool.tryOpen(ctx)
			if err != nil {
				return err
			}
			return handle(third, 2)
		})
		w.await("the others wait for the budget", func() bool { return pool.users() == 3 })

		// Each function in turn gets the free connection for its query.
		require.NoError(t, finishFirst())
		require.NoError(t, secondHandled())
		require.NoError(t, thirdHandled())
		w.requireEffects(3)

		// An unused budget is dropped, or it would keep the pool alive.
		require.False(t, pool.hasBudget())
	})
}

// A canceled wait leaves no budget behind, which would keep the pool alive.
func TestBudget_IsDroppedAfterCanceledWait(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		pool := newWorld(t, c).newSharedPool(2)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		_, err := pool.tryOpen(ctx)
		require.ErrorIs(t, err, context.Canceled)
		require.False(t, pool.hasBudget())
	})
}

// A function that ignores its canceled context blocks neither other calls nor the pool's Close, and has no effect.
func TestBudget_HungFunctionLosesConnection(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const insert = `insert into effects (event) values (0)`
		w := newWorld(t, c)
		pool := w.newSharedPool(2)
		db := pool.open()

		// A function has inserted its effect and hangs, with the only unit of the budget. Its context is canceled.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		var lateInsert error
		wake := w.startWith("hung", db).pauseBefore(ctx, 0, func(ctx context.Context, exec execute) error {
			lateInsert = exec(context.WithoutCancel(ctx), insert)
			return nil
		})
		cancel()

		// The next call gets both connections, and the pool can be closed.
		next := w.startWith("next", db)
		next.beforeCommit = func(ctx context.Context, _ execute) error { return pool.query(ctx) }
		require.NoError(t, next.handleContext(timeoutContext(t), 0, 0))
		pool.close()

		// The function wakes up. Its statements fail, and so does its call, although it returns nil.
		require.Error(t, wake())
		require.Error(t, lateInsert)
		w.requireEffects(1)
	})
}

// The databases of a pool whose calls keep deadlocking take turns. A single deadlock may be a coincidence, and costs no
// concurrency.
func TestBudget_RepeatedDeadlocksSerializeCalls(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		pool := w.newSharedPool(4)
		first := pool.startAfterDeadlocks("0", 2)
		second := pool.startAfterDeadlocks("1", 2)
		unlucky := pool.startAfterDeadlocks("2", 1)

		// The first database has its turn, and the second one wants it.
		finishFirst := first.pauseBeforeCommit(0)
		secondHandled := w.inBackground(func() error { return second.handle(1, 1) })
		w.await("the second call waits or runs", func() bool { return pool.users() == 2 || second.calls.Load() > 0 })

		// The one with a single deadlock overtakes it.
		require.NoError(t, unlucky.handle(2, 2))
		require.Zero(t, second.calls.Load())

		// The second call follows the first.
		require.NoError(t, finishFirst())
		require.NoError(t, secondHandled())
		w.requireEffects(3)
	})
}

// sharedPool is a pool of any driver, on which several databases can be opened.
type sharedPool struct {
	world   *world
	key     any // in budgets
	tryOpen func(ctx context.Context) (database, error)
	query   func(ctx context.Context) error // outside of a transaction
	close   func()
}

func (w *world) newSharedPool(size int32) sharedPool {
	w.t.Helper()

	if w.client.name == pgxClient.name {
		pool := w.newPgxPool(w.url(), size)
		open := func(ctx context.Context) (database, error) {
			db, err := Pgx(ctx, pool)
			return databaseOf[pgx.Tx]{db, usePgx}, err
		}

		return sharedPool{world: w, key: pool, tryOpen: open, query: pool.Ping, close: pool.Close}
	}

	pool := pgtest.Open(w.t, w.url())
	pool.SetMaxOpenConns(int(size))
	open := func(ctx context.Context) (database, error) {
		db, err := SQL(ctx, pool)
		return databaseOf[*sql.Tx]{db, useSQL}, err
	}
	closePool := func() { require.NoError(w.t, pool.Close()) }

	return sharedPool{world: w, key: pool, tryOpen: open, query: pool.PingContext, close: closePool}
}

//nolint:ireturn // The type depends on the driver.
func (p sharedPool) open() database {
	p.world.t.Helper()
	db, err := p.tryOpen(p.world.t.Context())
	require.NoError(p.world.t, err)
	return db
}

// startAfterDeadlocks returns the handler of a partition, on a database of its own. One of its calls has deadlocked the
// given number of times, and then succeeded without an effect.
func (p sharedPool) startAfterDeadlocks(partition string, deadlocks int) *process {
	p.world.t.Helper()
	handler := p.world.startWith(partition, p.open())

	handler.use(partition, func(ctx context.Context, exec execute, _ []event) error {
		if deadlocks == 0 {
			return nil
		}

		deadlocks--
		return exec(ctx, `do $$ begin raise deadlock_detected; end $$`)
	})
	require.NoError(p.world.t, handler.handle(9, 9))

	handler.use(partition, handler.apply)
	return handler
}

// users returns how many calls hold a unit of the pool's budget or wait for one.
func (p sharedPool) users() int {
	budgets.Lock()
	defer budgets.Unlock()

	if b := budgets.byPool[p.key]; b != nil {
		return b.users
	}

	return 0
}

func (p sharedPool) hasBudget() bool {
	budgets.Lock()
	defer budgets.Unlock()

	return budgets.byPool[p.key] != nil
}
