package testkit

import "runtime"

// RetainedHeap returns the size in bytes of all reachable objects. A test that calls it must not run in parallel to
// others.
func RetainedHeap() int64 {
	// The contents of a sync.Pool survive one collection.
	runtime.GC()
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
