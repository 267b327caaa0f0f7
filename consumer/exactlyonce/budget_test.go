//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// sharedPool is a pool of any driver.
type sharedPool struct {
	identity any
	open     func(ctx context.Context) (database, error)
	query    func(ctx context.Context) error // outside of a transaction
	close    func()
}

func (w *world) sharedPool(size int) sharedPool {
	w.t.Helper()
	if w.client.name == "pgx" {
		pool, err := pgxpool.New(w.t.Context(), w.url()+"&pool_max_conns="+strconv.Itoa(size))
		require.NoError(w.t, err)
		w.t.Cleanup(pool.Close)
		return sharedPool{pool, func(ctx context.Context) (database, error) {
			db, err := Pgx(ctx, pool)
			return databaseOf[pgx.Tx]{db, usePgx}, err
		}, pool.Ping, pool.Close}
	}
	pool := pgtest.Open(w.t, w.url())
	pool.SetMaxOpenConns(size)
	return sharedPool{pool, func(ctx context.Context) (database, error) {
		db, err := SQL(ctx, pool)
		return databaseOf[*sql.Tx]{db, useSQL}, err
	}, pool.PingContext, func() { assert.NoError(w.t, pool.Close()) }}
}

// users returns how many calls hold a unit of the pool's budget or wait for one, and whether the pool is in budgets.
func (p sharedPool) users() (n int, isListed bool) {
	budgets.Lock()
	defer budgets.Unlock()
	if b := budgets.byPool[p.identity]; b != nil {
		return b.users, true
	}
	return 0, false
}

// Independent packages open the same pool, even while the others' transactions fill it. Their functions also query the
// pool.
func TestBudget_SharedPoolKeepsOneConnectionFree(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		pool := w.sharedPool(2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		inCall, proceed := make(chan struct{}, 3), make(chan struct{})
		var running sync.WaitGroup
		handle := func(db database, n int64) {
			assert.NoError(t, db.eventLedger(strconv.FormatInt(n, 10), w.partition("0"),
				func(ctx context.Context, do execute, _ []event) error {
					err := do(ctx, `insert into effects (event) values ($1)`, n)
					inCall <- struct{}{}
					<-proceed
					return errors.Join(err, pool.query(ctx))
				}).Apply(ctx, span(0, 0)))
		}
		first, err := pool.open(ctx)
		require.NoError(t, err)
		second, err := pool.open(ctx)
		require.NoError(t, err)

		running.Go(func() { handle(first, 0) })
		<-inCall
		running.Go(func() { handle(second, 1) })
		running.Go(func() {
			if late, err := pool.open(ctx); assert.NoError(t, err) {
				handle(late, 2)
			}
		})
		assert.Eventually(t, func() bool {
			users, _ := pool.users()
			return users == 3
		}, time.Minute, 10*time.Millisecond, "the others wait")
		close(proceed)
		running.Wait()
		w.requireEffects(3)

		cancel()
		_, err = pool.open(ctx)
		require.ErrorIs(t, err, context.Canceled)
		_, isListed := pool.users()
		require.False(t, isListed, "the table keeps the pool alive")
	})
}

// A function hangs and ignores its context. Other calls get its place in the pool, the pool can be closed, and its
// transaction has no effect when it wakes up.
func TestBudget_HungFunctionLosesConnection(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		pool := w.sharedPool(2)
		db, err := pool.open(t.Context())
		require.NoError(t, err)
		insert := func(ctx context.Context, do execute, _ []event) error {
			return do(ctx, `insert into effects (event) values (0)`)
		}

		canceled, cancel := context.WithCancel(t.Context())
		hangs, returned := make(chan struct{}), make(chan error, 1)
		wake := sync.OnceFunc(func() { close(hangs) })
		defer wake()
		go func() {
			returned <- db.eventLedger("effects", w.partition("0"), func(ctx context.Context, do execute, _ []event) error {
				err := insert(ctx, do, nil)
				cancel()
				<-hangs
				assert.True(t, err == nil && insert(context.WithoutCancel(ctx), do, nil) != nil, "only the first insert works")
				return nil
			}).Apply(canceled, span(0, 0))
		}()
		<-canceled.Done()

		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		next := db.eventLedger("effects", w.partition("0"), func(ctx context.Context, do execute, _ []event) error {
			return errors.Join(insert(ctx, do, nil), pool.query(ctx))
		})
		require.NoError(t, next.Apply(ctx, span(0, 0)))
		pool.close()

		wake()
		require.Error(t, <-returned)
		w.requireEffects(1)
	})
}

// Databases whose calls keep deadlocking are serialized together. A single deadlock changes nothing.
func TestBudget_RepeatedDeadlocksSerializeCalls(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		pool := w.sharedPool(4)
		startAfter := func(partition string, deadlocks int) *process {
			db, err := pool.open(t.Context())
			require.NoError(t, err)
			p := &process{world: w, name: partition, db: db}
			p.use(partition, func(ctx context.Context, do execute, _ []event) error {
				if deadlocks--; deadlocks < 0 {
					return nil
				}
				return do(ctx, `do $$ begin raise deadlock_detected; end $$`)
			})
			require.NoError(t, p.handle(9, 9))
			p.use(partition, p.apply)
			return p
		}
		first, second, unlucky := startAfter("0", 2), startAfter("1", 2), startAfter("2", 1)
		finish, returned := first.hold(), make(chan error, 1)
		go func() { returned <- second.handle(1, 1) }()
		require.Eventually(t, func() bool {
			users, _ := pool.users()
			return users == 2 || second.calls.Load() > 0
		}, time.Minute, 10*time.Millisecond)
		require.NoError(t, unlucky.handle(2, 2))
		require.Zero(t, second.calls.Load())

		require.NoError(t, finish())
		require.NoError(t, <-returned)
		w.requireEffects(3)
	})
}
