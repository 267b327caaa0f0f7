// Package admission holds back calls of user code while the process is short of CPU time.
//
// Go's scheduler has no priorities. A response from etcd waits in the run queue behind every busy goroutine, for about
// 10 ms each, so a few hundred handlers that compute would let the lease expire. A call that waits here is not in the
// run queue, and loses nothing by waiting: the CPUs are busy with other calls.
//
// Admission has no effect on safety, which rests on the trust clock and on fences.
//
// Handlers, the steps of jobs, the methods of ledgers other than Close, and the fetch of Poll pass the gate. A reader's
// Read does not, because it mostly blocks until there are events.
//
// A semaphore would not do. It cannot tell a call that computes from one that hangs, so a few hung calls would stop all
// partitions. The gate limits only the start of calls, and cannot hold back the program's own goroutines.
//
// Yielding between calls is not enough, because the goroutine stays in the run queue. And the gate closes on a measured
// delay, not on the length of that queue: handlers that wait for I/O make it long whenever their responses arrive
// together, but leave it within microseconds.
package admission

import (
	"context"
	"time"
)

// turnLength is how long a goroutine may keep starting calls after it was admitted. Switching goroutines for each
// call would cost more than a short call itself.
const turnLength = time.Millisecond

// process is the only gate, because there is only one run queue. With a gate each, two consumers would take each
// other's calls for other work, and raise their tolerances in turn.
var process = newGate() //nolint:gochecknoglobals // All consumers and jobs share the scheduler.

// Turn is one goroutine's permission to call user code. The zero value has no permission yet. The goroutine must call
// [Turn.End] when it has finished.
type Turn struct {
	began time.Time // zero unless the goroutine is admitted
}

// Try reports whether a call may start without waiting. If not, it ends the turn. The argument is a recent result of
// [time.Now].
func (t *Turn) Try(now time.Time) bool {
	if isVirtual(now) {
		return true
	}

	if !t.began.IsZero() && now.Sub(t.began) < turnLength {
		return true
	}

	t.End()
	if !process.tryEnter() {
		return false
	}

	t.began = now
	return true
}

// Wait blocks until a call may start. It returns false as soon as ctx is canceled.
func (t *Turn) Wait(ctx context.Context) bool {
	if t.Try(time.Now()) {
		return true
	}

	if !process.enter(ctx) {
		return false
	}

	t.began = time.Now()
	return true
}

// End ends the turn, if there is one.
func (t *Turn) End() {
	if !t.began.IsZero() {
		t.began = time.Time{}
		process.leave()
	}
}

// isVirtual reports whether a result of [time.Now] comes from a synctest bubble, where it has no monotonic reading.
// Computing takes no time there, and a test must not depend on what the rest of the process is doing.
func isVirtual(now time.Time) bool {
	return now == now.Round(0) //nolint:staticcheck // Unlike Equal, == compares the monotonic readings.
}
