package simulation

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// The rules for jobs.

// checkStep checks the start of a call for step n.
func (p *part) checkStep(c *call, n int) {
	p.noStepIsLost(c, n)
	p.repeatedStepsHaveExcuse(c, n)
	p.partDelaysAreKept(c)
	p.partRetriesBackOff(c)
	p.partAttemptsAreLimited(c)
	c.capacityIsKept()
	c.by.failingPartsAreLimited()
	c.crashingPartsRunAlone()
}

// A step starts only after the one before it has succeeded.
func (p *part) noStepIsLost(c *call, n int) {
	c.expectf(n <= len(p.steps), "it has step %d after %d steps", n, len(p.steps))
}

// A step is repeated only if a crash, a fault of etcd or an operator came before it had to be stored.
func (p *part) repeatedStepsHaveExcuse(c *call, n int) {
	var storedWithin time.Duration
	if c.by.program.Handler == "interruptible" {
		storedWithin = p.world().checkpointInterval()
	}

	if n < p.cursor {
		c.expectf(p.p.mayForget(p.steps[n], storedWithin), "it has step %d, which succeeded at %v", n, p.steps[n].at)
	}
}

// A part is recorded as done only after its last step has succeeded. A restore may have undone that since.
func (p *part) donePartsAreComplete() {
	p.p.expectf(p.isDone() || p.restoredAt > 0, "it is done after %d steps", len(p.steps))
}

// No call comes before the time of a RetryAfter, even in another process.
func (p *part) partDelaysAreKept(c *call) {
	if early := p.due - c.began; p.due > 0 {
		isKept := early <= time.Millisecond || p.p.mayForget(p.delayed, 0)
		wasLost := p.p.group.wasEmptiedSince(p.delayed.at)
		c.expectf(isKept || p.world().excuses(limitLostJob, wasLost), "it is %v early", early)
	}
}

// Within an ownership, retries wait for the RetryDelay, which doubles up to a minute. Jitter takes off up to half.
func (p *part) partRetriesBackOff(c *call) {
	tries := filter(p.tries, func(t *try) bool { return t.token == c.token })
	hasOwnDelay := slices.ContainsFunc(tries, func(t *try) bool { return t.fault.is(failAfter) })
	if len(tries) == 0 || hasOwnDelay || p.retriedAt > 0 {
		return
	}

	waited := c.began - tries[len(tries)-1].at
	c.expectf(waited >= c.by.shortestBackoff(len(tries)), "it comes %v after failure %d", waited, len(tries))
}

// A part gets at most MaxAttempts calls without a step in the whole group, and none after a permanent error.
func (p *part) partAttemptsAreLimited(c *call) {
	attempts := filter(p.tries, func(t *try) bool {
		return t.mustCount && (t.fault.is(failKill) || !p.p.mayForget(t.outcome, 0))
	})

	isPermanent := slices.ContainsFunc(attempts, func(t *try) bool { return t.fault.how == failPermanent })
	c.expectf(!isPermanent && len(attempts) < c.by.program.maxAttempts(), "it follows %d attempts", len(attempts))
}

// A part fails only after a permanent error or MaxAttempts failures. Transient errors are none, nor are those of an
// unhealthy or stopping member, see mustExcuse. A crash or a fault of etcd can cost an attempt even before its call
// begins, and can lose the step that has refreshed the attempts.
func (p *part) partsFailOnlyAfterAttempts() {
	w, tries := p.world(), p.tries

	faults := len(w.etcdFaults) + len(p.p.takenAway)
	for _, each := range w.processes {
		faults += len(each.faults)
		if each.isDead() {
			faults++
		}
	}

	if faults > 0 {
		tries = slices.Concat(p.earlierTries, tries)
	}

	failures := count(tries, func(t *try) bool { return t.mayCount })
	isPermanent := slices.ContainsFunc(tries, func(t *try) bool { return t.mayCount && t.fault.is(failPermanent) })
	limit := p.p.group.spec.Program.maxAttempts()
	p.p.expectf(isPermanent || failures >= limit || w.excuses(limitPartCrash, failures+faults >= limit),
		"it fails after %d failures: %s", failures, p.finished().Error)
}

// running returns the member's calls that count toward its capacity.
func (m *member) running() (all []*call) {
	for _, p := range m.group.partitions {
		all = append(all, filter(p.calls, func(c *call) bool { return c.by == m && !isClosed(c.ctx.Done()) })...)
	}

	return all
}

// A process works on at most Capacity parts at a time.
func (c *call) capacityIsKept() {
	c.expectf(len(c.by.running()) <= c.by.options.Capacity, "its process runs %v", c.by.running())
}

// partsPerSlot is the part that runs, and those that a process sets aside.
const partsPerSlot = 1 + 4

const setAsideFrom = 4

// From a part's fourth failure in a row, another one gets its slot during each backoff.
func (m *member) failingPartsFreeTheirSlots() {
	g := m.group
	backingOff := count(m.owned(), func(p *partition) bool { return p.part.isSetAside() })
	hasFreeSlot := m.share()-backingOff < m.options.Capacity && m.share() < partsPerSlot*m.options.Capacity

	isWaiting := func(p *partition) bool {
		isAssigned := slices.ContainsFunc(g.members, func(other *member) bool { return other.isAssigned(p) })
		return p.isWanted() && !isAssigned && !g.hasControl(groups.Pin, p.id) && !m.hasCallIn(p)
	}

	if i := slices.IndexFunc(g.partitions, isWaiting); i >= 0 && backingOff > 0 && m.accepts() {
		next := g.partitions[i]
		m.expectf(g.w.within(g.w.leaseTTL()+time.Second, [2]any{m, next}, !hasFreeSlot), "%v waits: %v", next, g)
	}
}

// An outage does not walk through the job. Only requested delays and pins give a member more parts.
func (m *member) failingPartsAreLimited() {
	g := m.group
	hasDelay := func(p *partition) bool { return p.part.hasAskedForDelay }
	if !g.w.scenario.has("pin") {
		m.expectf(m.share() <= partsPerSlot*m.options.Capacity+count(g.partitions, hasDelay), "it has too many: %v", g)
	}
}

// A part runs alone after it has crashed two processes, or one if it has a single attempt left.
func (c *call) crashingPartsRunAlone() {
	running := c.by.running()
	for _, one := range running {
		crashes := count(one.p.part.tries, func(t *try) bool { return t.hasDied })
		needsIsolation := crashes >= 2 || (crashes == 1 && c.by.program.maxAttempts() == 2)
		if needsIsolation {
			one.expectf(len(running) == 1, "its process runs %v", running)
		}
	}
}

// A part that is running is not moved for balance.
func (p *partition) runningPartsStay(from string, stays bool) {
	g, w := p.group, p.group.w
	isRunning := p.part != nil && p.isOwnedBy(g.named(from)) && len(p.calls) > 0 && p.calls[0].fault == nil
	byOperator := p.isPaused() || w.scenario.has("pin", "reset", "retry")
	if isRunning && !p.isFinished() && w.reachesEtcd(w.now()-aftermath) {
		p.expectf(stays || !p.owner.accepts() || byOperator, "it is taken from %s: %v", from, g)
	}
}

// Only an operator, or a run with RetryFailed that starts after the job has ended, retries a failed part.
func (p *part) failedPartsStayFailed(was groups.Control) {
	w := p.world()
	isOpen := func(other *partition) bool { return other.part.openedAt == 0 && !other.part.hasEnded }
	byOperator := p.retriedAt > 0 && w.now()-p.retriedAt < 5*time.Second
	if was.Failed {
		p.p.expectf(byOperator || p.p.group.spec.Program.RetryFailed, "no retry was asked for")
		p.p.expectf(byOperator || !slices.ContainsFunc(p.p.group.partitions, isOpen), "other parts are still open")
	}
}

// Run reports the end of the job only if each part is done, or is named in its error.
func (p *part) resultsAreTrue(m *member, isNamed bool) {
	w := p.world()
	changedAt := max(p.openedAt, p.restoredAt)
	isRecent := changedAt > 0 && (w.now()-changedAt < aftermath || !w.reachesEtcd(changedAt))
	p.p.expectf(p.isDone() || isNamed || isRecent, "%v reports the end after %d steps", m, len(p.steps))
}

// All processes return once each part is done or has failed.
func (j *jobs) jobsEnd() {
	g := j.g
	for len(g.liveMembers()) > 0 {
		g.groupsCatchUp()
		g.expectf(g.w.eventually(patience, func() bool { return len(g.liveMembers()) == 0 || j.hasWork() }), "they run on")
	}
}

// A run with RetryFailed that starts after the job has ended retries the failed parts.
func (j *jobs) nextRunRetriesFailedParts(canSucceed func(*partition) bool) {
	failed := filter(j.g.partitions, canSucceed)
	j.g.expectf(len(failed) == 0 || !j.g.spec.Program.RetryFailed, "%v have still failed", failed)
}

// The record of a part's attempts is deleted when the part is done.
func (p *part) donePartsKeepNoAttempts() {
	if left := p.p.group.records["control/attempts/"+p.p.id]; p.p.isFinished() && !p.hasFailed() {
		p.p.expectf(left == "", "it has the attempts %s", left)
	}
}
