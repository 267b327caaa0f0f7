package consumer

import "math"

// throttle limits the window of a [Loop] whose previous run has ended with a Nack that requested a delay. Such a Nack
// is about the load, so the next run does not close in on its event, as it would on a [suspect].
//
// Waiting alone is not enough. The first Nack cancels the run, and the later Acks are ignored. So if the destination
// takes 300 of 1,000 concurrent events, and refuses the others first, the same load fails in the same way forever.
//
// Suppose that this is the destination. The runs then get these windows:
//
//	state        window          passes  because
//	unthrottled  1,000           0
//	halved       500             0       the previous run did not get its window through
//	halved       250, then all   250     the delays may have come from an outage, which is now over
//	growing      250 to 301      408     they did not
//	growing      250 to 301      408
//
// A window that has got through is never halved. If the destination limits requests instead of events, smaller ones
// only make it slower. Decision 125 has the measurements.
type throttle struct {
	state  throttleState
	window int   // the limit at the start of the run, or 0 if it is unthrottled
	number int64 // the sequence number of the event that the previous run has failed at
}

// throttleState says how the limit of a [throttle] changes during a run. [throttle.next] has the transitions.
type throttleState int

const (
	// unthrottled has no limit.
	unthrottled throttleState = iota

	// halved has no limit once its first window has passed.
	halved

	// refusedAlone is halved, after the destination has refused a window's only unacknowledged event. So a smaller load
	// does not help, and the limit does not return after the next delay. Otherwise a destination that refuses requests at
	// random would drive the window down to one event, and keep it there.
	refusedAlone

	// growing raises its limit by one for every eventsPerIncrease events that pass.
	growing
)

// eventsPerIncrease makes a window grow by an eighth each time that it passes. Faster growth hits the rate limit more
// often, and each time costs a restart.
const eventsPerIncrease = 8

// limit returns the largest window of a run that has passed a number of events.
func (t throttle) limit(passed int) int {
	switch {
	case t.state == growing:
		return t.window + passed/eventsPerIncrease
	case passed < t.window:
		return t.window
	default:
		return math.MaxInt
	}
}

// next returns the throttle that follows a run. That has passed a number of events, and then failed with size events in
// its window. isAlone means that only one of them was not settled.
func (t throttle) next(passed, size int, isAlone bool) throttle {
	tried := size
	if t.state != unthrottled {
		tried = min(size, t.window)
	}

	switch {
	case passed < tried && isAlone:
		return throttle{state: refusedAlone, window: max(1, tried/2)}
	case passed < tried:
		return throttle{state: halved, window: max(1, tried/2)}
	case t.state == unthrottled, t.state == refusedAlone:
		return throttle{state: unthrottled}
	default:
		// The limit at the end of the run was too high, so the next run does not continue from there. But a run that has
		// lasted for a day must not fall back to the window that it began with.
		return throttle{state: growing, window: max(t.window, passed/eventsPerIncrease)}
	}
}

// leaveThrottle sets the throttle for this process's next run of the partition. The caller holds d.mu.
func (d *delivery[T]) leaveThrottle(failed place) {
	w := &d.window

	next := w.throttle.next(w.from, w.size(), w.isAlone(failed))
	next.number = failed.position.SequenceNumber()

	if next.state != unthrottled {
		d.consumer.throttles.Store(d.partition.ID, next)
	}

	// A destination with a bad event can have a rate limit too. If each delay ended the bisection, it might never finish.
	if w.suspect != nil {
		d.consumer.suspects.LoadOrStore(d.partition.ID, w.suspect)
	}
}

// inheritThrottle takes over the throttle that an earlier run has left, if any.
func (d *delivery[T]) inheritThrottle() {
	d.mu.Lock()
	defer d.mu.Unlock()

	// If another owner has got past the event in the meantime, the throttle is out of date.
	found, _ := d.consumer.throttles.LoadAndDelete(d.partition.ID)
	if t, exists := found.(throttle); exists && d.progress.stored.SequenceNumber() <= t.number {
		d.window.throttle = t
	}
}

// room returns how many more events the throttle lets the handler receive.
func (w *ackWindow[T]) room() int { return max(0, w.throttle.limit(w.from)-w.size()) }

// isAlone reports whether all other events of the window are settled.
func (w *ackWindow[T]) isAlone(event place) bool {
	for index := w.from; index < w.to; index++ {
		if index != event.index && !w.settled.has(index) {
			return false
		}
	}

	return true
}
