package exactlyonce

import (
	"context"
	"math"
	"sync"

	"golang.org/x/sync/semaphore"
)

// budget limits the number of calls that hold a connection from one pool and may need a second one. It has one unit
// less than the pool has connections. The spare connection serves takeovers, and queries that functions send to the
// pool directly. Without it, every connection could be held by a transaction that is waiting for another connection.
type budget struct {
	units  *semaphore.Weighted
	serial *semaphore.Weighted // acquired first, by calls of databases that are serialized
	users  int                 // calls that hold a unit or wait for one; guarded by the mutex of budgets
}

// budgets has an entry for a pool only while a call uses it, so it keeps no pool alive.
//
// With a budget for each Database, two of them on one pool would leave no connection free. Rejecting the second would
// need this table too, and packages could not use a pool independently.
//
//nolint:gochecknoglobals // It stands in for a field of the pool, which is all that two databases have in common.
var budgets = struct {
	sync.Mutex

	byPool map[any]*budget
}{byPool: make(map[any]*budget)}

// reserve waits for a unit of the pool's budget. release may be called more than once.
func (db *Database[Tx]) reserve(ctx context.Context) (release func(), err error) {
	b, leave := db.joinBudget()

	var held []*semaphore.Weighted
	release = sync.OnceFunc(func() {
		for _, s := range held {
			s.Release(1)
		}

		leave()
	})

	// A serialized call waits for its turn first, so that it does not occupy a unit that another database could use.
	needed := []*semaphore.Weighted{b.units}
	if db.isSerialized() {
		needed = []*semaphore.Weighted{b.serial, b.units}
	}

	for _, s := range needed {
		if s.Acquire(ctx, 1) != nil {
			release()
			return nil, context.Cause(ctx)
		}

		held = append(held, s)
	}

	return release, nil
}

// joinBudget returns the pool's budget, which it creates for the first user. The caller must call leave once.
func (db *Database[Tx]) joinBudget() (b *budget, leave func()) {
	pool := db.driver.key()

	budgets.Lock()
	defer budgets.Unlock()

	b = budgets.byPool[pool]
	if b == nil {
		units := int64(math.MaxInt64)
		if connections := db.driver.connections(); connections > 0 {
			units = max(int64(connections)-1, 1)
		}

		b = &budget{units: semaphore.NewWeighted(units), serial: semaphore.NewWeighted(1)}
		budgets.byPool[pool] = b
	}

	b.users++

	return b, func() {
		budgets.Lock()
		defer budgets.Unlock()

		b.users--
		if b.users == 0 {
			delete(budgets.byPool, pool)
		}
	}
}
