package exactlyonce

import (
	"time"

	"go.uber.org/zap"
)

// Batches that update shared rows in event order nearly always deadlock, and so do their retries. Each deadlock costs a
// second. Such batches are much faster one at a time, so they are serialized after repeated deadlocks, see [budget].

const (
	deadlockDetected = "40P01"

	// maxDeadlocks is how many tries of one call must deadlock before calls are serialized. A single deadlock may be a
	// coincidence, and does not justify giving up concurrency.
	maxDeadlocks = 2

	// serializeFor is how long calls stay serialized before they run concurrently again.
	serializeFor = time.Minute
)

// isSerialized reports whether calls must run one at a time because of recent deadlocks.
func (db *Database[Tx]) isSerialized() bool {
	until := db.serializedUntil.Load()
	return until != nil && time.Now().Before(*until)
}

// serialize serializes calls for serializeFor. deadlock is the error to log.
func (db *Database[Tx]) serialize(log *zap.Logger, deadlock error) {
	if !db.isSerialized() {
		log.Warn("transactions keep deadlocking, running them one at a time", zap.Error(deadlock),
			zap.String("remedy", "change rows that several calls share in the same order, such as sorted by their key"))
	}

	db.serializedUntil.Store(new(time.Now().Add(serializeFor)))
}
