package starvation

import "runtime/metrics"

// RunQueueLength returns the approximate number of goroutines that are ready to run and wait for a CPU. It covers the
// whole process, even if the caller runs in a synctest bubble. It briefly locks the scheduler.
func RunQueueLength() int {
	sample := [1]metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample[:])

	return int(sample[0].Value.Uint64()) //nolint:gosec // A number of goroutines fits into an int.
}
