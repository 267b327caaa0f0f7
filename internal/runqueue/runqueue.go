// Package runqueue reads the length of Go's run queue.
package runqueue

import "runtime/metrics"

// Length returns the approximate number of goroutines that are ready to run and wait for a CPU. It covers the whole
// process, even if the caller runs in a synctest bubble. It briefly locks the scheduler.
func Length() int {
	sample := [1]metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample[:])

	return int(sample[0].Value.Uint64()) //nolint:gosec // A number of goroutines fits into an int.
}
