package lease

import (
	"sync"
	"time"
)

// clockStep is how far the wall clock must outrun the monotonic clock between two readings to indicate a suspend.
// Smaller differences come from the wall clock's resolution or from slewing.
const clockStep = 50 * time.Millisecond

// wallClock returns a clock that starts at 0 and counts forward jumps of the wall clock as elapsed time. On systems
// whose monotonic clock stops during a suspend, only the wall clock reveals the missing time. If the wall clock is set
// forward, trust in a lease expires early, which is safe.
func wallClock() func() time.Duration {
	var mu sync.Mutex
	var elapsed time.Duration
	last := time.Now()

	return func() time.Duration {
		mu.Lock()
		defer mu.Unlock()

		// Round(0) strips the monotonic reading, so the second difference is the wall clock's.
		next := time.Now()
		elapsed += elapsedBetween(next.Sub(last), next.Round(0).Sub(last.Round(0)))
		last = next

		return elapsed
	}
}

// elapsedBetween returns the time between two readings, given the difference on each clock.
func elapsedBetween(monotonic, wall time.Duration) time.Duration {
	if wall-monotonic > clockStep {
		return wall
	}

	return monotonic
}
