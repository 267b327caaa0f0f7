package simulation

import "time"

// The rules that apply only to a consumer.Loop. Those for all consumers apply too, except the ones about retries and
// attempts: the consumer neither retries nor skips an event that a Loop has received.

// Receive returns at least one event and at most its limit, and none that the snapshot of StartAfter has.
func (lp *loop) receivesKeepLimitAndStart(events []delivered, limit int) {
	l := lp.log
	if len(events) == 0 || len(events) > limit {
		l.world().violatedf(l.p, "%v gets %d events with a limit of %d", lp.by, len(events), limit)
	}

	first := events[0].Position
	isOfSnapshot := l.hasSnapshots() && first.Generation() == l.snapshot.Generation()
	if isOfSnapshot && first.SequenceNumber() <= l.snapshot.SequenceNumber() {
		l.world().violatedf(l.p, "%v gets %v, but the snapshot is at %v", lp.by, first, l.snapshot)
	}
}

// A member that keeps a partition calls the function again only after the delay of a RetryAfter.
func (lp *loop) loopDelaysAreKept(previous *loop) {
	if previous == nil || previous.by != lp.by || previous.delay == 0 {
		return
	}

	w, p, since := lp.world(), lp.log.p, previous.failedAt
	mayHaveMoved := max(w.unsettledUntil, w.healthUnsettledUntil) >= since || !p.group.balancesByCount()
	isExcused := mayHaveMoved || p.mayForget(outcome{lp.by.process, since}, w.now()-since)
	if early := since + previous.delay - w.now(); early > time.Millisecond && !isExcused {
		w.violatedf(p, "%v calls the function %v early", lp.by, early)
	}
}

// The context is canceled once the oldest event has waited for the stall limit, or the receiver has been closed for the
// drain timeout, whatever has closed it.
func (lp *loop) stuckLoopsAreCanceled() {
	w, limit := lp.world(), lp.by.options.StallLimit

	// An owner that has paused its partition notices within 5 s that it is resumed.
	if w.persists(lp, w.drainTimeout()+5*time.Second+tick, lp.isEnding()) {
		w.violatedf(lp.log.p, "%v goes on after the drain timeout", lp.by)
	}

	if len(lp.held) == 0 || isClosed(lp.receiver.Draining()) {
		return
	}

	waited := w.now() - max(lp.advancedAt, lp.held[0].receivedAt)
	if w.persists(lp, tick, limit > 0 && waited > limit) {
		w.violatedf(lp.log.p, "%v has held %v for %v", lp.by, lp.held[0].Value, waited)
	}
}
