package sdkadapter

import (
	"sync"
	"time"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
)

// workTimer times what a program does between its calls of a client, as the member times the call of a consumer's
// handler. A move would wait that long. It also finds a reader that has returned without closing its client.
type workTimer struct {
	stallLimit time.Duration

	mu     sync.Mutex
	run    *driver.Run
	pauses int
	stop   func() // nil unless the timer runs
}

// pause stops the timer. It starts over once each pause has ended.
func (w *workTimer) pause() (end func()) {
	w.mu.Lock()
	w.pauses++
	stop := w.stop
	w.stop = nil
	w.mu.Unlock()

	// This may post to the member's loop, so it must not hold a lock.
	if stop != nil {
		stop()
	}

	return w.endPause
}

func (w *workTimer) endPause() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.pauses--; w.pauses > 0 {
		return
	}

	run := w.run
	stopTiming := run.Time(driver.Timed{
		Purpose: "receive more events, or close its client",
		Remedy: "close the client when its reader returns, even after an error; if a batch takes that long, ask for " +
			"fewer events, or raise Options.Member.DrainTimeout",
		Began: time.Now(),
	})

	w.stop = stopTiming
	if w.stallLimit > 0 {
		stall := time.AfterFunc(w.stallLimit, func() { run.Abort(balancer.ErrStalled) })
		w.stop = func() {
			stall.Stop()
			stopTiming()
		}
	}
}

// moveTo starts over in a new run.
func (w *workTimer) moveTo(run *driver.Run) {
	defer w.pause()()

	w.mu.Lock()
	defer w.mu.Unlock()

	w.run = run
}
