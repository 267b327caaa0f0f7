package supervise

import (
	"context"
	"syscall"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
)

// By default, systemd stops a service by signaling all its processes. A worker that handles the signal usually exits
// with status 0, however far it has come. This file decides whether that may have happened to the worker of a job.
//
// Workers are not started with SIGTERM ignored, because their children would inherit that. It would break "timeout",
// and any other program that stops a child.

const (
	// The pauses between two looks at whether a worker ignores SIGTERM double from the first to the last.
	firstLookPause = 50 * time.Millisecond
	lastLookPause  = time.Second

	// A worker's status is in doubt for its running time divided by doubtDivisor, and at most for drainDelay.
	doubtDivisor = 100
)

// watchSignals sets w.isImmune if the guard gets a SIGTERM that has no effect on the worker. It returns when the guard
// is signaled or the worker has exited.
//
// It is not enough to look when the signal has arrived, because many handlers begin by ignoring further signals. For
// the same reason the latest look does not count by itself: the signal may have been on its way to us.
func (w *worker) watchSignals() {
	defer close(w.watched)

	ignoring := 0 // the number of consecutive looks at which the worker ignored SIGTERM

	for pause := firstLookPause; ; pause = min(2*pause, lastLookPause) {
		select {
		case <-w.process.Done():
			return
		case <-w.process.Signaled():
			w.isImmune = w.process.Signal() == syscall.SIGTERM && ignoring >= 2 && guard.IgnoresSIGTERM(w.process.Pid())
			return
		case <-time.After(pause):
		}

		if !guard.IgnoresSIGTERM(w.process.Pid()) {
			ignoring = 0
			continue
		}

		ignoring++
		if ignoring == 1 {
			// Confirm it soon.
			pause = firstLookPause
		}
	}
}

// wasSignaled reports whether a signal to all processes may have reached the worker, which has exited.
func (w *worker) wasSignaled() bool {
	select {
	case <-w.process.Signaled():
		<-w.watched
		return !w.isImmune
	default:
		return false
	}
}

// awaitLateSignal waits for a signal that reaches the guard only after the worker has exited.
//
// A signal that the guard got first has been reported already. But some tools signal children before their parents. To
// wait for those after each worker would slow a job of short parts, so the wait is a small share of the worker's time.
// During a drain, such a signal is likely, and no other part is waiting.
func (w *worker) awaitLateSignal(ctx context.Context) {
	await := func(limit time.Duration) {
		select {
		case <-w.process.Signaled():
		case <-ctx.Done():
		case <-time.After(limit):
		}
	}

	// Go's timers take at least a millisecond.
	if doubt := time.Since(w.created) / doubtDivisor; doubt >= time.Millisecond {
		await(min(doubt, drainDelay))
	}

	if isDraining(w.partition) {
		await(drainDelay)
	}
}
