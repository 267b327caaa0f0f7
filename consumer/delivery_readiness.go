package consumer

import (
	"time"
)

// A successful call makes the member ready. This file decides whether a partition is an excuse for having had none, see
// [Consumer.Ready]. The absence of errors is no excuse: calls may be slow to fail, or may not have started yet.

const (
	// settleTime is how long a run has no excuse. After a handover, a partition with an event every second is idle at
	// first, and a version that can process nothing would be ready before it has seen one.
	settleTime = 5 * time.Second

	// quietAfterFailure replaces settleTime after a skip or an error of the stream. Both leave the buffer empty.
	quietAfterFailure = 30 * time.Second

	// idleAfter is how long a Read must wait before a stream without bounds is assumed to have no events.
	idleAfter = 30 * time.Second

	// blockingFailures is how often an event must fail to block its partition. On a busy partition, some retry is nearly
	// always pending, and if that counted, any successor would have an excuse.
	blockingFailures = 3
)

// readinessState is what a delivery knows about its excuses. delivery.mu guards it.
type readinessState struct {
	// Before quietAt there is no excuse, and what the stream has said by then does not count.
	quietAt time.Time

	caughtUpAt time.Time // when the stream last had no further events; zero if it has had some since
	idleAt     time.Time // when the Read in progress will count as that; zero if there is none, or the bounds can tell

	isBlocked  bool // see [tenure.CheckpointState].Blocked
	hasMovedOn bool // an event was handled or skipped
	wasIdle    bool // the member was told that there has been nothing to do
}

// setCaughtUp records whether a page or the bounds have shown the reader at the end of the stream. Any goroutine may
// call it.
func (d *delivery[T]) setCaughtUp(isCaughtUp bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.readiness.caughtUpAt = time.Time{}
	if isCaughtUp {
		d.readiness.caughtUpAt = time.Now()
	}

	d.readinessChanged()
}

// setIdleAt records when the Read that begins will count as idle, or zero when it has returned.
func (d *delivery[T]) setIdleAt(at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.readiness.idleAt = at
	d.readinessChanged()
}

// readinessChanged wakes the loop, unless it has no use for the change. The caller holds d.mu.
func (d *delivery[T]) readinessChanged() {
	lacksProof := d.progress.handled == 0 && !d.readiness.wasIdle
	if lacksProof || d.readiness.isBlocked || !d.run.HasBeenReady() {
		signal(d.changed)
	}
}

// streamFailed withdraws the excuses for a while. A version that cannot connect is broken, even if nothing is waiting.
func (d *delivery[T]) streamFailed() {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.readiness.quietAt = time.Now().Add(quietAfterFailure)
	d.readinessChanged()
}

// isIdle reports whether the partition provably has nothing to do. The caller holds d.mu.
func (d *delivery[T]) isIdle(now time.Time) bool {
	state := &d.readiness
	hasWaited := !state.idleAt.IsZero() && !now.Before(state.idleAt)
	isCaughtUp := hasWaited || !state.caughtUpAt.Before(state.quietAt)

	events, _ := d.schedule.Usage()
	return isCaughtUp && events+d.window.size() == 0 && d.undecodable == nil
}

// becomesIdle reports whether the partition is idle for the first time. The caller holds d.mu.
func (d *delivery[T]) becomesIdle(now time.Time) bool {
	if d.readiness.wasIdle {
		return false
	}

	d.readiness.wasIdle = d.isIdle(now)
	return d.readiness.wasIdle
}

// updateBlocked updates the checkpoint's field Blocked, and reports whether it has changed. The caller holds d.mu.
func (d *delivery[T]) updateBlocked(now time.Time) bool {
	state := &d.readiness
	was := state.isBlocked

	failures := d.schedule.MostFailures()
	if d.undecodable != nil {
		failures = max(failures, d.undecodable.report.Failures)
	}

	switch {
	case failures > 0:
		// If any owner could set it, the processes of a broken version would excuse each other.
		state.isBlocked = was || (failures >= blockingFailures && d.run.HasBeenReady())
	case state.hasMovedOn || d.isIdle(now):
		// Until then, the event that has blocked an earlier owner may still be on its way.
		state.isBlocked = false
	}

	return state.isBlocked != was
}

// isExcused reports whether the partition lets its member become ready without a success. The caller holds d.mu.
func (d *delivery[T]) isExcused(now time.Time) bool {
	if d.run.HasBeenReady() || d.isEnding() || now.Before(d.readiness.quietAt) {
		return false
	}

	return d.readiness.isBlocked || d.isIdle(now) || (d.undecodable == nil && d.schedule.IsDelayed(now))
}
