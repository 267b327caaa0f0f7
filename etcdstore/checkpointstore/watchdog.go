package checkpointstore

import (
	"cmp"
	"sync"
	"time"
)

const (
	defaultIdleLimit = time.Minute

	// startLimit is the limit before the second listing, when the consumer's interval is still unknown.
	startLimit = 10 * time.Minute

	// pauseFactor is the limit as a multiple of the consumer's longest pause.
	pauseFactor = 3
)

// watchdog detects a consumer that has stopped using its store while its process keeps renewing the lease, for example
// because the Processor's Run has returned. The consumer counts as stopped once it has been idle for the limit.
type watchdog struct {
	idleLimit time.Duration
	stopped   func(idle time.Duration)

	mu           sync.Mutex
	calls        int       // in progress
	listings     int       // started so far
	quietSince   time.Time // end of the latest call; zero before that
	longestPause time.Duration
	timer        *time.Timer // calls check; nil before the first call has ended
	due          time.Time   // when the timer fires; zero if it is not running
	closed       bool
}

// newWatchdog returns a watchdog that calls stopped each time the consumer stops.
func newWatchdog(idleLimit time.Duration, stopped func(idle time.Duration)) *watchdog {
	return &watchdog{idleLimit: cmp.Or(max(idleLimit, 0), defaultIdleLimit), stopped: stopped}
}

// call records the start of a call. The returned function records its end.
func (w *watchdog) call() (end func()) { return w.begin(0) }

// listing is like call, for a listing of ownerships, which starts each round of a Processor.
func (w *watchdog) listing() (end func()) { return w.begin(1) }

func (w *watchdog) begin(listings int) (end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.calls == 0 && !w.quietSince.IsZero() {
		w.longestPause = max(w.longestPause, time.Since(w.quietSince))
	}
	w.calls++
	w.listings += listings
	return w.end
}

func (w *watchdog) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.quietSince = time.Now()
	if w.calls--; w.calls == 0 {
		w.schedule()
	}
}

// schedule arranges for check to run no later than when the idle limit is reached. If check runs early, it reschedules
// itself, which avoids resetting the timer for each checkpoint. The caller must hold the mutex.
func (w *watchdog) schedule() {
	due := w.quietSince.Add(w.limit())
	if w.closed || !w.due.IsZero() && !due.Before(w.due) {
		return
	}
	w.due = due
	if w.timer == nil {
		w.timer = time.AfterFunc(time.Until(due), w.check)
	} else {
		w.timer.Reset(time.Until(due))
	}
}

// close stops the watchdog for good. A consumer that has closed its store is expected to be idle.
func (w *watchdog) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	if w.timer != nil {
		w.timer.Stop()
	}
}

// limit returns how long the consumer may be idle. The caller must hold the mutex.
func (w *watchdog) limit() time.Duration {
	if w.listings < 2 {
		return max(startLimit, w.idleLimit)
	}
	return max(w.idleLimit, pauseFactor*w.longestPause)
}

func (w *watchdog) check() {
	w.mu.Lock()
	w.due = time.Time{}
	idle := time.Since(w.quietSince)
	isQuiet, isStopped := w.calls == 0 && !w.closed, idle >= w.limit()
	if isQuiet && !isStopped {
		w.schedule()
	}
	w.mu.Unlock()
	if isQuiet && isStopped {
		w.stopped(idle)
	}
}
