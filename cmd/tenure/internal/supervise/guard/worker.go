package guard

import (
	"os"
	"time"
)

// phase is how far a worker has come. It only moves forward:
//
//	phaseQueued   ──► phaseStarting   guard.run hands the worker to the starter
//	phaseStarting ──► phaseRunning    guard.handleStart
//	phaseRunning  ──► phaseExited     guard.noteExit
//
// guard.end forgets the worker: when its start is canceled or fails, or when it has exited and its process group is
// empty.
type phase int

const (
	phaseQueued   phase = iota // it waits for the starter
	phaseStarting              // its process may exist, but the guard does not know the PID yet
	phaseRunning               // the guard knows the PID, and has not seen the process exit
	phaseExited                // its process is a zombie, and others may remain in its process group
)

// worker is the guard process's view of a worker. The supervisor's view is [Process].
type worker struct {
	// From the start order.
	id    int
	env   []string
	files []*os.File // nil once they are closed

	phase phase

	// Set from phaseRunning on.
	pid     int
	release func() // see killWithGuard

	// How the worker has been told to stop. Each of these can happen in any phase and after any of the others, and is
	// never undone.
	draining   bool // the supervisor only waits for it to exit
	terminated bool // the guard has sent it SIGTERM, or will when it has started
	killed     bool // the guard has killed its process group, or will when it has started

	leaseEnd     time.Duration // the latest deadline from the supervisor
	deadline     time.Duration // when to kill the worker; once it is killed, when to abandon it
	minRemaining time.Duration // the worker is not started if its deadline is closer than this
}

// isStopping reports whether the worker has exited, or has been told to stop in any way.
func (w *worker) isStopping() bool {
	return w.phase == phaseExited || w.draining || w.terminated || w.killed
}

// closeFiles closes the guard's copies of the worker's descriptors.
func (w *worker) closeFiles() {
	for _, file := range w.files {
		// Nothing was written.
		_ = file.Close()
	}

	w.files = nil
}
