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
// instead of events, that would only slow the loop down. Decision 125 has the measurements.
type throttle struct {
	state  throttleState
	window int   // the limit at the start of the run, or 0 if it is unthrottled
	number int64 // the sequence number of the event that the previous run has failed at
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

// delayedBatch is a Nack with a delay that has ended a run, and what to do if another event gets one too.
type delayedBatch struct {
	first    int      // the index of the event
	suspect  *suspect // that this Nack has left
	throttle throttle // which then replaces it
}

// delayedAt returns the batch of a Nack whose suspect this run has just left.
func (w *ackWindow[T]) delayedAt(failed place) *delayedBatch {
	next := w.throttle.next(w.from, w.size())
	next.number = failed.position.SequenceNumber()

	return &delayedBatch{first: failed.index, suspect: w.nextSuspect, throttle: next}
}

// confirmThrottle takes note of a later Nack with a delay. If only one event gets a delay, the cause may be that event,
// as when its tenant is over a quota, and so it is the suspect. A second one shows that the cause is the load.
//
// That also ends a throttle that has shrunk to one event, and is still refused: then the load was not the cause.
func (d *delivery[T]) confirmThrottle(nacked place) {
	d.mu.Lock()
	defer d.mu.Unlock()

	w := &d.window
	batch := w.delayed
	if batch == nil || nacked.index == batch.first || w.settled.has(nacked.index) {
		return
	}

	// The next run may have taken the suspect already, or a refused skip may have replaced it.
	if !d.consumer.suspects.CompareAndDelete(d.partition.ID, batch.suspect) {
		return
	}

	if batch.throttle.state != unthrottled {
		d.consumer.throttles.Store(d.partition.ID, batch.throttle)
	}

	// A destination with a bad event can have a rate limit too. If each delay ended the bisection, it might never finish.
	if w.suspect != nil {
		d.consumer.suspects.Store(d.partition.ID, w.suspect)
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
