package consumer

import "math"

// throttle limits the window of a [Loop] whose previous run has ended with Nacks that requested a delay. They are about
// the load, so the next run does not close in on an event, as it would on a [suspect].
//
// Waiting alone is not enough. The first Nack cancels the run, and the later Acks are ignored. So if the destination
// takes 300 of 1,000 concurrent events, and refuses the others first, the same load fails in the same way forever.
//
// Suppose that this is the destination. The runs then get these windows:
//
//	state        windows        because
//	unthrottled  1,000
//	halved       500            the previous run did not get its first window through
//	halved       250 and 1,000  the delays may have come from an outage, which is now over
//	doubling     250 and 500    they did not
//	doubling     250 and 500
//
// A run that gets its first window through does not make the next one's smaller. If the destination limits requests
// instead of events, that would only slow the loop down. Halving at each delay and growing slowly, as TCP does, would
// make the recovery from an outage several times as long.
type throttle struct {
	state  throttleState
	window int   // the limit at the start of the run, or 0 if it is unthrottled
	number int64 // the sequence number of the last event in the previous run's window
}

// throttleState says how the limit of a [throttle] changes during a run. [throttle.next] has the transitions.
type throttleState int

const (
	unthrottled throttleState = iota // there is no limit
	halved                           // there is none once the first window has passed
	doubling                         // it grows by one with each event that passes
)

// limit returns the largest window of a run that has passed a number of events.
func (t throttle) limit(passed int) int {
	switch {
	case t.state == doubling:
		return t.window + passed
	case passed < t.window:
		return t.window
	default:
		return math.MaxInt
	}
}

// next returns the throttle that follows a run, which has passed a number of events, and then failed with size events
// in its window.
func (t throttle) next(passed, size int) throttle {
	tried := size
	if t.state != unthrottled {
		tried = min(size, t.window)
	}

	switch {
	case passed < tried:
		return throttle{state: halved, window: max(1, tried/2)}
	case t.state == unthrottled:
		return throttle{state: unthrottled}
	default:
		// The limit at the end of the run was too high, so the next run begins three doublings below it. But a run that has
		// lasted for a day must not fall back to the window that it began with.
		return throttle{state: doubling, window: max(t.window, passed/8)}
	}
}

// noteDelay takes note of a Nack that requests a delay, and reports whether the run leaves a throttle. The caller holds
// d.mu.
//
// If only one event gets a delay, the cause may be that event, as when its tenant is over a quota, and so it stays the
// suspect. A second one shows that the cause is the load. That rule also ends a throttle that has shrunk to one event,
// and is still refused.
//
// The delay of the previous run does not count as that second one. An event that always asks for a delay would then be
// found much later.
func (d *delivery[T]) noteDelay(nacked place) (isThrottled bool) {
	w := &d.window
	batch := w.failed

	switch {
	case batch == nil || batch.delay == nil:
		return false
	case batch.isThrottled:
		return true
	case nacked.index == batch.delay.index || w.settled.has(nacked.index):
		return false
	}

	// The next run may have taken the suspect already.
	if !d.consumer.suspects.CompareAndDelete(d.partition.ID, w.nextSuspect) {
		return false
	}

	batch.isThrottled = true
	if next := batch.delay.throttle; next.state != unthrottled {
		d.consumer.throttles.Store(d.partition.ID, next)
	}

	// A destination with a bad event can have a rate limit too. If each delay ended the bisection, it might never finish.
	if w.suspect != nil {
		d.consumer.suspects.Store(d.partition.ID, w.suspect)
	}

	return true
}

// firstDelay is a Nack with a delay that has ended a run.
type firstDelay struct {
	index    int
	throttle throttle // for the next run, if another event gets a delay too
}

// delayAt returns the firstDelay of a Nack, or nil if this run cannot leave a throttle.
func (w *ackWindow[T]) delayAt(failed place) *firstDelay {
	// A run that starts from a snapshot passes events that earlier runs have passed too. It would seem to get its window
	// through each time, and then fail at the same event.
	if w.isReplay {
		return nil
	}

	next := w.throttle.next(w.from, w.size())
	next.number = w.last.SequenceNumber()

	return &firstDelay{index: failed.index, throttle: next}
}

// inheritThrottle takes over the throttle that an earlier run has left, if any.
func (d *delivery[T]) inheritThrottle() {
	d.mu.Lock()
	defer d.mu.Unlock()

	stored := d.progress.stored.SequenceNumber()
	d.window.isReplay = d.start.SequenceNumber() < stored

	// If another owner has got past the refused window in the meantime, the throttle is out of date. Getting past its
	// first event is not enough: an operator may have skipped that, which shows nothing about the load.
	found, _ := d.consumer.throttles.LoadAndDelete(d.partition.ID)
	if t, exists := found.(throttle); exists && stored <= t.number {
		d.window.throttle = t
	}
}

// room returns how many more events the throttle lets the handler receive.
func (w *ackWindow[T]) room() int { return max(0, w.throttle.limit(w.from)-w.size()) }
