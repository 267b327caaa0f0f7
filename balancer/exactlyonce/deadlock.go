package exactlyonce

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/memberctx"
)

// Batches that change shared rows in the order of their events nearly always deadlock, and so do their retries. Each
// deadlock costs a second. They are much faster one at a time, so after repeated deadlocks they take turns, see
// [budget].

const (
	deadlockDetected = "40P01"

	// maxDeadlocks is how many tries of one call must deadlock. A single one can be chance, and must not cost the
	// concurrency.
	maxDeadlocks = 2

	// turnsFor is how long calls then take turns, before they try concurrency again.
	turnsFor = time.Minute
)

// takesTurns reports whether the database's calls have recently kept deadlocking.
func (db *Database[Tx]) takesTurns() bool {
	until := db.turnsUntil.Load()
	return until != nil && time.Now().Before(*until)
}

// beginTurns is called with the last of a call's deadlocks.
func (db *Database[Tx]) beginTurns(ctx context.Context, deadlock error) {
	if run := memberctx.RunOf(ctx); run != nil && !db.takesTurns() {
		run.Log().Warn("transactions keep deadlocking, running them one at a time", zap.Error(deadlock),
			zap.String("remedy", "change rows that several calls share in the same order, such as sorted by their key"))
	}
	db.turnsUntil.Store(new(time.Now().Add(turnsFor)))
}
