package simulation

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// The rules for consumers. That no event is lost follows from checkpointsCoverOnlySettledEvents and groupsCatchUp.

// checkStart checks the start of a call. A ledger has omitted the events that are not fresh.
func (c *eventCall) checkStart(all, fresh []delivered) {
	c.callsAreLimited()
	c.retriesLeaveCallsToOthers()
	c.outagesSpaceRetries()
	c.failedBatchesAreHalved()
	c.checkEvents(all, fresh)
}

// checkEvents checks the events of a call, or those that a Loop has received.
func (c *eventCall) checkEvents(all, fresh []delivered) {
	for _, one := range all {
		c.p.log.runsHaveOneGeneration(c.run, c.by, one.Position)
		if e := one.Value; e.fate == fateOwed || e.fate == fatePassed {
			c.eventsHaveTheirGeneration(one)
			c.coveredEventsAreNotDelivered(e)
			c.gapsAreExact(one)
		}
	}

	for _, one := range fresh {
		if e := one.Value; e.fate == fateOwed || e.fate == fatePassed {
			c.resetsAreObeyed(e)
			c.repeatsHaveExcuse(e)
			c.crashesRepeatLittle(e)
			c.keysStayInOrder(e)
			c.delaysAreKept(e)
			c.retriesBackOff(e)
			c.attemptsAreLimited(e)
			c.attemptsAreNumbered(one)
		}
	}
}

// checkCheckpoint checks a checkpoint that a member has stored.
func (l *eventLog) checkCheckpoint() {
	l.resetsAreCarriedOutOnce()

	for _, e := range l.events {
		if e.fate == fateOwed && l.covers(e) {
			e.checkpointsCoverOnlySettledEvents()
			e.skipsAreRecorded()
		}
	}
}

func (c *consumers) checkPeriodically() {
	for _, p := range c.g.partitions {
		l := p.log
		if l.program().hasLedger() {
			l.backUp()
		}

		if p.isUndisturbed() && l.isMisplaced == 0 {
			l.healthyKeysAreNotDelayed()
			l.retriesAreTimely()
			l.outagesAreProbed()
			l.permanentErrorsSkip()
			l.failuresAreReported()
			l.reportedEventIsToBlame()
			l.truncationsPause()
			l.idlePollsCheckBounds()
			l.blockedReadersAreReplaced()
			l.disorderPauses()

			if lp := l.currentRun().loop; lp != nil {
				lp.stuckLoopsAreCanceled()
			}
		}
	}
}

// Delivery.

// A checkpoint covers an event only after it was handled or skipped. A restore may have undone that since.
func (e *event) checkpointsCoverOnlySettledEvents() {
	if l := e.log; e.state == statePending && !e.wasLost {
		l.world().violatedf(l.p, "the checkpoint at %v %v covers %v", l.checkpoint.Position, l.ahead, e)
	}
}

// No owner delivers an event that the stored checkpoint covers. So a rewind is stored before its first call.
func (c *eventCall) coveredEventsAreNotDelivered(e *event) {
	if l := e.log; c.token == c.p.token && l.covers(e) {
		c.world().violatedf(c.p, "%v gets %v, but the checkpoint is at %v %v", c.by, e, l.checkpoint.Position, l.ahead)
	}
}

// An event is repeated only if a crash, a fault of etcd or an operator came within a CheckpointInterval of its call. So
// joins, leaves and deploys repeat nothing.
func (c *eventCall) repeatsHaveExcuse(e *event) {
	// A Loop's checkpoint covers a skip only once the earlier events are acknowledged, and its snapshot has no skips.
	if c.by.program.isLoop() && e.state == stateSkipped && e.settled.by != nil {
		return
	}

	if e.state != statePending && (e.settled.by == nil || !c.p.mayForgetMark(e.settled)) {
		c.world().violatedf(c.p, "%v gets %v, which was settled at %v", c.by, e, e.settled.at)
	}
}

// A crash repeats at most CheckpointCount events.
func (c *eventCall) crashesRepeatLittle(e *event) {
	limit := c.by.program.CheckpointCount
	if e.state != stateHandled || limit == 0 || len(c.p.takenAway) > 0 || c.by.program.hasLedger() {
		return
	}

	// Receive waits for the checkpoint that is due, but the events that a Loop holds can be acknowledged meanwhile.
	if lp := e.log.runOf(e.token).loop; lp != nil {
		limit += lp.by.program.window() - 1
	}

	repeats := count(e.log.events, func(other *event) bool {
		return other.state == stateHandled && other.fate == fateOwed && other.settled.by == e.settled.by &&
			!e.log.covers(other) && other.settled.at >= e.settled.at && other.token == e.token
	})
	if repeats > limit {
		c.world().violatedf(c.p, "%d events are repeated, beginning with %v", repeats, e)
	}
}

// An event starts only after all earlier ones of its key are settled. Without Concurrency, a partition is one key.
func (c *eventCall) keysStayInOrder(e *event) {
	for _, older := range e.log.events[:e.index] {
		if older.isOwed() && older.mustPrecede(e, c.by.program) && !slices.Contains(c.events, older) {
			c.world().violatedf(c.p, "%v gets %v before %v", c.by, e, older)
		}
	}
}

// A partition has at most Concurrency calls, and none exceeds the batch size.
func (c *eventCall) callsAreLimited() {
	if in := c.by.program; len(c.run.calls) >= in.concurrency() || len(c.events) > in.batchSize() {
		c.world().violatedf(c.p, "%v gets %v during %d other calls", c.by, c.events, len(c.run.calls))
	}
}

// A ledger is told of the whole gap before an event, even across a move, so that its record has no holes.
func (c *eventCall) gapsAreExact(one delivered) {
	e := one.Value
	isPlain := c.by.program.hasLedger() && len(c.p.takenAway) == 0 && e.log.databaseChanges == 0 && e.index > 0 &&
		e.log.truncatedAt == 0 && e.log.events[e.index-1].fate == fateOwed
	if isPlain && one.Gap != e.number-e.log.events[e.index-1].number-1 {
		c.world().violatedf(c.p, "%v has a gap of %d after %v", e, one.Gap, e.log.events[e.index-1])
	}
}

// With a ledger, no event has two effects, unless an operator has asked for that.
func (e *event) effectsHappenOnce() {
	if e.log.database.has(e) {
		e.log.world().violatedf(e.log.p, "%v is applied again", e)
	}
}

// Failures.

// No retry comes before the time of a RetryAfter, even in another process.
func (c *eventCall) delaysAreKept(e *event) {
	isKnown := e.delayedIn == nil || e.delayedIn == c.run
	if early := e.due - c.began; early > time.Millisecond && isKnown && !c.p.mayForgetMark(e.delayed) {
		c.world().violatedf(c.p, "%v gets %v %v early", c.by, e, early)
	}
}

// Within an ownership, retries wait for the RetryDelay, which doubles up to a minute. An outage shortens it to 8 s, but
// not for failures that lead to a skip.
func (c *eventCall) retriesBackOff(e *event) {
	if _, hasFailed := c.run.failing[e]; hasFailed && c.began < e.retryAt {
		c.world().violatedf(c.p, "%v gets %v %v early", c.by, e, e.retryAt-c.began)
	}
}

// An event is retried within a minute, or when its RetryAfter is over, unless calls are busy.
func (l *eventLog) retriesAreTimely() {
	w, r := l.world(), l.currentRun()
	isLate := slices.ContainsFunc(l.events, func(e *event) bool {
		_, isFailing := r.failing[e]
		return isFailing && e.isOwed() && w.now() > max(e.due, e.failedAt+maxBackoff)
	})

	if w.persists(l, 10*time.Second, isLate && len(r.calls) == 0 && r.calledAt < w.now()-tick && !l.mayBeRestarting()) {
		w.violatedf(l.p, "%v retries nothing", l.p.owner)
	}
}

// Retries use at most half of the calls.
func (c *eventCall) retriesLeaveCallsToOthers() {
	retries := count(c.run.calls, func(other *eventCall) bool { return other.isRetry })
	if c.isRetry && retries >= max(1, c.by.program.concurrency()/2) {
		c.world().violatedf(c.p, "%v retries %v during %d other retries", c.by, c.events, retries)
	}
}

// isInOutage reports whether so many calls have failed in a row that a dependency is assumed to be down.
func (r *run) isInOutage(in program) bool { return r.failuresInARow >= max(5, in.concurrency()) }

// In an outage, the failing keys share one retry per RetryDelay.
func (c *eventCall) outagesSpaceRetries() {
	r, in := c.run, c.by.program
	waitingKeys := len(r.failing) - len(r.calls)
	mustTakeTurn := c.isRetry && r.isInOutage(in) && waitingKeys > 2 && in.batchSize() == 1
	if mustTakeTurn && r.retriedAt > 0 && c.began < r.retriedAt+in.retryDelay() {
		c.world().violatedf(c.p, "%v retries %v only %v after the last retry", c.by, c.events, c.began-r.retriedAt)
	}
}

// In an outage, a partition makes a call every 8 s, if a key waits after a failure that neither leads to a skip nor has
// requested a delay. So it catches up within 8 s of the end.
func (l *eventLog) outagesAreProbed() {
	w, r := l.world(), l.currentRun()
	mayProbe := slices.ContainsFunc(l.events, func(e *event) bool {
		c := r.failing[e]
		return c != nil && e.isOwed() && !c.leadsToSkip() && c.fault.how != failAfter
	})

	isSilent := len(r.calls) == 0 && r.calledAt < w.now()-probeInterval && !l.mayBeRestarting()
	if w.persists(r, 2*time.Second, mayProbe && r.isInOutage(l.p.owner.program) && isSilent) {
		w.violatedf(l.p, "%v has made no call since %v", l.p.owner, r.calledAt)
	}
}

// Until a call succeeds, the events of a failed batch come in calls of at most half its size.
func (c *eventCall) failedBatchesAreHalved() {
	for _, e := range c.events {
		if size := c.run.splits[e]; size > 0 && len(c.events) > (size+1)/2 {
			c.world().violatedf(c.p, "%v gets %v, after %v has failed in a batch of %d", c.by, c.events, e, size)
		}
	}
}

// A failing key does not delay the first call for an event of another key, unless a documented limit is reached or
// first calls are busy. Nor does a delay that is over, or that an operator has ended.
func (l *eventLog) healthyKeysAreNotDelayed() {
	w, r := l.world(), l.currentRun()
	isBusy := r.firstCallAt > w.now()-tick || slices.ContainsFunc(r.calls, func(c *eventCall) bool {
		return !c.isRetry || c.by.program.CheckpointCount > 0
	})
	if isBusy || l.mayBeRestarting() || r.drops > 0 || l.isTruncated() || l.isBlockedByLostEvent() {
		return
	}

	// An owner learns that an undecodable event is gone only when it reads again, after its backoff.
	if e := l.reportedEvent(); e != nil && e.isUndecodable && e.fate == fateGone {
		return
	}

	// In an outage, an event that has failed in an earlier run waits for its turn like any other retry.
	waits := func(e *event) bool {
		return e.awaitsRetry() || (e.isOwed() && e.failedAt > 0 && r.isInOutage(l.p.owner.program))
	}

	due, _ := l.due(l.p.owner.program, waits)
	if w.persists(r, 20*time.Second+w.checkpointInterval(), len(due) > 0) {
		w.violatedf(l.p, "%v does not get %v", l.p.owner, due[0])
	}
}

// mayBeRestarting reports whether the partition may be waiting for a restart, or for a hung call before that.
func (l *eventLog) mayBeRestarting() bool {
	w, p := l.world(), l.p
	if owned := l.currentRun().owned; owned != nil && !isClosed(owned) {
		return l.currentRun().loop.isEnding()
	}

	since := w.now() - maxBackoff - 5*time.Second
	isRecent := func(at time.Duration) bool { return at > 0 && at > since }

	return isRecent(l.mayRestartAt) || isRecent(p.abortedAt) || p.owner.hasCallIn(p) || !w.reachesEtcd(since)
}

// isBlockedByLostEvent reports whether the owner still has events that the broker has lost, or has yet to notice that.
func (l *eventLog) isBlockedByLostEvent() bool {
	r := l.currentRun()
	for e := range r.failing {
		if e.fate == fateGone {
			return true
		}
	}

	// The owner has read the event, and waits for the delay that an earlier one has stored.
	isDelayed := func(e *event) bool { return e.fate == fateGone && e.readIn == r && l.world().now() < e.due }

	return r.generation != l.generation || slices.ContainsFunc(l.events, isDelayed)
}

// A partition that keeps failing says so, which "tenure partition list" shows.
func (l *eventLog) failuresAreReported() {
	w, r := l.world(), l.currentRun()
	isFailing := len(r.failing) > 0 && r.failuresInARow > 0 && r.succeededAt < w.now()-tick
	isFailing = isFailing || (r.loop != nil && r.loop.failedAt > 0)
	if w.persists(r, time.Minute, isFailing && l.p.group.records["report/failure/"+l.p.id] == "") {
		w.violatedf(l.p, "%v reports nothing", l.p.owner)
	}
}

// While its machine and the dependency work, a partition names only an event that fails by itself. An operator may skip
// that event.
func (l *eventLog) reportedEventIsToBlame() {
	w, e := l.world(), l.reportedEvent()
	isGood := e != nil && e.isOwed() && e.poison == nil && l.p.group.spec.Dependency.RateLimit == 0

	// The report of an outage stays until the next retry, which can take as long as the longest RetryAfter.
	if w.persists(e, 2*time.Minute, isGood) {
		w.violatedf(l.p, "%v is reported as failing, but is a good event", e)
	}
}

// A report never names an event that has failed only together with others.
func (l *eventLog) namedEventsHaveFailedAlone() {
	if e := l.reportedEvent(); e != nil && e.isOwed() && !e.wasAlone && e.failedReads == 0 {
		l.world().violatedf(l.p, "%v is reported as failing", e)
	}
}

// Only an owner that is ready marks a checkpoint as blocked, so that broken processes cannot excuse each other.
func (l *eventLog) onlyReadyOwnersSetBlocked(wasBlocked bool) {
	isSet := l.checkpoint.State.Blocked && !wasBlocked && !l.wasBlocked
	if m := l.p.owner; isSet && m != nil && m.lacksProof() {
		l.world().violatedf(l.p, "%v has set it: %v", m, m.runner.Ready())
	}
}

// reportedEvent returns the event that the partition reports as failing, or nil if that is none of the stream's.
func (l *eventLog) reportedEvent() *event {
	report := l.p.condition()
	if report.Count == 0 || report.SequenceNumber == nil || l.isTruncated() || l.isBlockedByLostEvent() {
		return nil
	}

	return l.numbered(*report.SequenceNumber)
}

// Skips.

// An event is skipped only after a permanent error, or after SkipAfter failed calls or reads of its own that were not
// transient.
func (e *event) goodEventsAreNotSkipped(by *member) {
	limit := by.program.SkipAfter
	isRejected := e.isPermanent || (e.failedReads > 0 && e.isRejected)
	isBad := isRejected || (limit > 0 && max(len(e.failures), e.failedReads) >= limit)
	if !isBad && e.fate == fateOwed {
		e.log.world().violatedf(e.log.p, "%v skips %v after %d failures", by, e, len(e.failures))
	}
}

// An event gets no more than SkipAfter attempts in the whole group, unless the limit on skips is reached.
func (c *eventCall) attemptsAreLimited(e *event) {
	in := c.by.program
	e.attempts = slices.DeleteFunc(e.attempts, c.p.mayForgetMark)
	if in.SkipAfter > 0 && len(e.attempts) >= in.SkipAfter && e.log.skips < in.maxSkips() {
		c.world().violatedf(c.p, "%v gets %v after %d attempts", c.by, e, len(e.attempts))
	}
}

// Event.Attempt follows the failures that must count, and exceeds none that may. After the first, an event is alone.
func (c *eventCall) attemptsAreNumbered(one delivered) {
	e := one.Value
	isTooHigh := one.Attempt > len(e.failures)+1 && len(c.p.takenAway) == 0 && e.log.restoredAt == 0
	isTooLow := one.Attempt <= min(len(e.attempts), c.by.program.SkipAfter-1)
	if isTooLow || isTooHigh || (one.Attempt > 1 && !c.isAlone()) {
		c.world().violatedf(c.p, "%v gets %v as attempt %d, after %d failures", c.by, e, one.Attempt, len(e.failures))
	}
}

// In an outage, an unmarked error uses an attempt only if no older event fails in the same way.
func (e *event) outagesSkipOnlyOldest(by *member, r *run) {
	if c := r.failing[e]; c != nil && c.wasBehindOlder && c.fault.how != failPermanent {
		e.log.world().violatedf(e.log.p, "%v skips %v although an older event fails", by, e)
	}
}

// An event with a permanent error of its own is skipped, whatever other keys do, unless the limit on skips is reached.
func (l *eventLog) permanentErrorsSkip() {
	w, r := l.world(), l.currentRun()
	for e, c := range r.failing {
		isRejected := c.fault == e.poison && c.fault.how == failPermanent && e.isOwed()
		if w.persists(e, 30*time.Second, isRejected && l.skips < l.program().maxSkips() && !l.mayBeRestarting()) {
			w.violatedf(l.p, "%v is not skipped", e)
		}
	}
}

// No ownership skips more than MaxConsecutiveSkips events in a row.
func (l *eventLog) consecutiveSkipsAreLimited(r *run) {
	if r.skipsInARow > l.program().maxSkips() {
		l.world().violatedf(l.p, "%d events are skipped in a row", r.skipsInARow)
	}
}

// The count survives restarts and moves.
func (l *eventLog) consecutiveSkipsSurviveMoves() {
	if l.skipsInARow > l.program().maxSkips() {
		l.world().violatedf(l.p, "%d events are skipped in a row", l.skipsInARow)
	}
}

// A checkpoint that covers a skipped event comes with its record. If the event is handled after all, that is deleted.
func (e *event) skipsAreRecorded() {
	isRecorded := e.log.hasSkipRecord(e)
	if (e.state == stateSkipped && !isRecorded) || (e.state == stateHandled && e.hadSkipRecord && isRecorded) {
		e.log.world().violatedf(e.log.p, "%v is skipped: %v, and has a record: %v", e, e.state == stateSkipped, isRecorded)
	}
}

// Only a success of the same event deletes the record of a skip, and not one of another generation with its number.
// For a Loop, it is enough that the event can be decoded.
func (l *eventLog) skipRecordsStay(key string, skip groups.SkippedEvent) {
	number, _ := strconv.ParseInt(key[strings.LastIndex(key, "/")+1:], 10, 64)
	at := tenure.At(number)
	if skip.Stream != "" && !l.succeeded[at.WithGeneration(skip.Stream)] && !l.succeeded[at] {
		l.world().violatedf(l.p, "the record of %d in generation %s is deleted", number, skip.Stream)
	}
}

// Positions.

// The events that a reset has moved past are not delivered, not even by a rewind.
func (c *eventCall) resetsAreObeyed(e *event) {
	if e.fate == fatePassed {
		c.world().violatedf(c.p, "%v gets %v", c.by, e)
	}
}

// An operator can skip the event that is reported as failing, and truncate at the last event that has survived.
func (l *eventLog) commandsAreAccepted(err error) {
	if err != nil && !errors.Is(err, edit.ErrNoSequenceNumber) {
		l.world().violatedf(l.p, "the operator gets: %v", err)
	}
}

// A stream that has not asked for offsets never gets a position without a sequence number.
func (l *eventLog) streamsGetSequenceNumbers(at tenure.Position) {
	if !at.IsZero() && !at.HasSequenceNumber() {
		l.world().violatedf(l.p, "the stream is opened at %v", at)
	}
}

// A run's readers, events and record all have one generation.
func (l *eventLog) runsHaveOneGeneration(r *run, m *member, at tenure.Position) {
	if r.stamp == nil {
		r.stamp = new(at.Generation())
	}

	if at.Generation() != *r.stamp {
		l.world().violatedf(l.p, "%v uses the generations %q and %q", m, *r.stamp, at.Generation())
	}
}

// If the stream has bounds, that is the generation in which the event was published.
func (c *eventCall) eventsHaveTheirGeneration(one delivered) {
	if c.by.program.Bounds && one.Position.Generation() != c.p.log.generationName() {
		c.world().violatedf(c.p, "%v gets %v in generation %q", c.by, one.Value, one.Position.Generation())
	}
}

// An owner's checkpoint has neither the mark of a reset, nor a request to forget events.
func (l *eventLog) resetsAreCarriedOutOnce() {
	if state := l.checkpoint.State; state.Reset || state.Forget != "" {
		l.world().violatedf(l.p, "the checkpoint of %s has %+v", l.checkpoint.OwnerID, state)
	}
}

// A rewind passes no skipped event after the last one that the ledger still has, because its number may be reused.
func (l *eventLog) rewindsRepeatSkips() {
	last := seqset.Last(l.database.applied(l.checkpoint.Position.Generation()))
	for _, e := range l.events {
		if l.databaseChanges == 1 && e.number > last && l.covers(e) && e.state == stateSkipped && l.hasSkipRecord(e) {
			l.world().violatedf(l.p, "the rewind to %v %v passes %v", l.checkpoint.Position, l.ahead, e)
		}
	}
}

// Only events that were never handled count as expired.
func (c *consumers) handledEventsDoNotExpire(m *member, expired float64) {
	mayReport := func(p *partition) bool { return p.log.mayReportExpiry }
	if expired > 0 && !slices.ContainsFunc(c.g.partitions, mayReport) {
		c.g.w.violatedf(nil, "%v counts %v", m, expired)
	}
}

// A reader that returns nothing although there are later events is replaced after a minute, or two if the one before it
// was blocked too. The bounds show that within 30 s.
func (l *eventLog) blockedReadersAreReplaced() {
	w, r := l.world(), l.currentRun()
	isBehind := r.reader != nil && r.reader.isWaiting && r.reader.after < l.next-1
	if w.persists(r.reader, time.Duration(r.drops)*time.Minute+35*time.Second, isBehind && r.generation == l.generation) {
		w.violatedf(l.p, "the reader of %v stays at %d", l.p.owner, r.reader.after)
	}
}

// A stream that breaks the order of its numbers pauses its partition. The other rules show that it repeats no event.
func (l *eventLog) disorderPauses() {
	w, r := l.world(), l.currentRun()
	if w.persists(r, 5*time.Second, r.disorderedAt > l.pausedAt && !l.mayBeRestarting() && !l.isBlockedByLostEvent()) {
		w.violatedf(l.p, "%v goes on", l.p.owner)
	}
}

// A partition pauses within 30 s if its bounds end before what its owner has read, checkpointed or applied.
func (l *eventLog) truncationsPause() {
	if w := l.world(); w.persists(l.currentRun(), 35*time.Second, l.isTruncationVisible()) {
		w.violatedf(l.p, "the stream ends at %d, and %v is at %d", l.next-1, l.p.owner, l.highestKnown())
	}
}

// maxReopenDelay is how long a partition may have no reader after an outage of the broker.
const maxReopenDelay = 10 * time.Second

// An idle owner that polls notices that sooner, because it checks the bounds after each poll that finds nothing.
func (l *eventLog) idlePollsCheckBounds() {
	w, r := l.world(), l.currentRun()
	isIdle := !l.p.owner.program.Blocks && r.drops == 0 && len(r.calls)+len(r.failing) == 0 && r.calledAt < w.now()-tick

	// After an event that cannot be decoded, the owner does not poll until that is due again.
	isIdle = isIdle && (r.undecodableAt == 0 || r.undecodableAt < w.now()-maxBackoff)
	isDue := isIdle && l.isTruncationVisible() && count(l.events, (*event).isOwed) == 0
	hasReader := !w.hasFaultSince(l.p.owner.process.machine, w.now()-maxReopenDelay)
	if w.persists(r, 5*pollInterval, isDue && hasReader) {
		w.violatedf(l.p, "the stream ends at %d, and %v is at %d", l.next-1, l.p.owner, l.highestKnown())
	}
}

func (l *eventLog) isTruncationVisible() bool {
	return l.truncatedAt > 0 && l.p.owner.program.Bounds && l.highestKnown() >= l.next && !l.mayBeRestarting()
}

// highestKnown returns the highest number of the current generation that the owner has read, or finds stored.
func (l *eventLog) highestKnown() int64 {
	highest := int64(-1)
	if r := l.currentRun(); r.generation == l.generation {
		highest = r.highestRead
	}

	if !l.isCurrent(l.checkpoint.Position) {
		return highest
	}

	for _, c := range l.database.commits {
		if c.generation == l.generationName() {
			highest = max(highest, c.numbers.To)
		}
	}

	return max(highest, l.checkpoint.Position.SequenceNumber())
}

// A consumer pauses a partition only if its stream was truncated or has broken the order, or after a reset in an
// earlier generation.
func (l *eventLog) pausesHaveCause(pause groups.Control) {
	hasCause := l.truncatedAt > 0
	if pause.Survived == "" {
		hasCause = l.wasDisordered || (l.generation > 0 && len(l.p.takenAway) > 0)
	}

	if !hasCause {
		l.world().violatedf(l.p, "it is paused: %s", pause.Reason)
	}
}
