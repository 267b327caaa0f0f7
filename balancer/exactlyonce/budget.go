package exactlyonce

import (
	"context"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// budget limits the calls that hold a connection of one pool, and may need a second one meanwhile. It has a unit for
// each connection but one. That one serves takeovers, and the queries that functions send to the pool itself. Without
// it, every connection could have a transaction that waits for another connection.
type budget struct {
	units *semaphore.Weighted
	turn  *semaphore.Weighted // comes first, for the calls of databases that take turns
	users int                 // calls that have a unit or wait for one; guarded by the mutex of budgets
}

// budgets has an entry for a pool only while a call uses it, so it keeps no pool alive.
//
//nolint:gochecknoglobals // It stands in for a field of the pool, which is all that two databases have in common.
var budgets = struct {
	sync.Mutex

	byPool map[any]*budget
}{byPool: make(map[any]*budget)}

// reserve waits for a unit of the pool's budget. release may be called more than once.
func (db *Database[Tx]) reserve(ctx context.Context) (release func(), err error) {
	pool := db.driver.key()
	budgets.Lock()
	b := budgets.byPool[pool]
	if b == nil {
		units := int64(math.MaxInt64)
		if connections := db.driver.connections(); connections > 0 {
			units = max(int64(connections)-1, 1)
		}
		b = &budget{units: semaphore.NewWeighted(units), turn: semaphore.NewWeighted(1)}
		budgets.byPool[pool] = b
	}
	b.users++
	budgets.Unlock()

	var held []*semaphore.Weighted
	release = sync.OnceFunc(func() {
		for _, s := range held {
			s.Release(1)
		}
		budgets.Lock()
		defer budgets.Unlock()
		if b.users--; b.users == 0 {
			delete(budgets.byPool, pool)
		}
	})
	needed := []*semaphore.Weighted{b.turn, b.units}
	if !db.takesTurns() {
		needed = needed[1:]
	}
	for i, s := range needed {
		if s.Acquire(ctx, 1) != nil {
			release()
			return nil, context.Cause(ctx)
		}
		held = needed[:i+1]
	}
	return release, nil
}

// disconnectAfter is how long a function keeps its connection after its context was canceled.
const disconnectAfter = time.Second

// whenOverdue calls f disconnectAfter after ctx is canceled, unless stop is called before. stop waits for f.
func whenOverdue(ctx context.Context, f func()) (stop func()) {
	stopped, done := make(chan struct{}), make(chan struct{})
	unregister := context.AfterFunc(ctx, func() {
		defer close(done)
		select {
		case <-time.After(disconnectAfter):
			f()
		case <-stopped:
		}
	})
	return func() {
		if !unregister() {
			close(stopped)
			<-done
		}
	}
}
