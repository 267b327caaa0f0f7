package consumer

import "time"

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
)

// readinessState is what a delivery knows about its excuses. delivery.mu guards it.
type readinessState struct {
	quietAt    time.Time // before this, there is no excuse
	caughtUpAt time.Time // from when the stream counts as having no further events; zero if it has some

	isBlocked  bool // see [tenure.CheckpointState].Blocked
	hasMovedOn bool // an event was handled or skipped
}

// setCaughtUp records whether the reader is at the end of the stream, or will count as that after a delay. Any
// goroutine may call it.
func (d *delivery[T]) setCaughtUp(isCaughtUp bool, delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()

	state := &d.readiness
	at := time.Now().Add(delay)

	switch {
	case !isCaughtUp:
		state.caughtUpAt = time.Time{}
	case state.caughtUpAt.IsZero() || at.Before(state.caughtUpAt):
		state.caughtUpAt = at
		signal(d.changed)
	}
}

// streamFailed withdraws the excuses for a while. A version that cannot connect is broken, even if nothing is waiting.
func (d *delivery[T]) streamFailed() {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.readiness.caughtUpAt = time.Time{}
	d.readiness.quietAt = time.Now().Add(quietAfterFailure)
	signal(d.changed)
}

// isIdle reports whether the partition provably has nothing to do. The caller holds d.mu.
func (d *delivery[T]) isIdle(now time.Time) bool {
	events, _ := d.schedule.Usage()
	at := d.readiness.caughtUpAt
	isCaughtUp := !at.IsZero() && !now.Before(at)

	return isCaughtUp && events == 0 && d.undecodable == nil
}

// updateBlocked updates the checkpoint's field Blocked, and reports whether it has changed. The caller holds d.mu.
func (d *delivery[T]) updateBlocked(now time.Time) bool {
	state := &d.readiness
	was := state.isBlocked

	switch {
	case d.schedule.IsFailing() || (d.undecodable != nil && d.undecodable.report.Failures > 0):
		// If any owner could set it, the processes of a broken version would excuse each other.
		state.isBlocked = was || d.run.HasBeenReady()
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

	return d.readiness.isBlocked || d.isIdle(now) || d.schedule.IsDelayed(now)
}
