package simulation

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/groups"
)

// The rules for all groups of members.

func (g *group) checkPeriodically() {
	if g.spec.Kind == kindCallers || g.w.phase == phaseClosed {
		return
	}

	g.work.checkPeriodically()

	for _, m := range g.liveMembers() {
		m.failingMembersAreNotReady()
		m.readinessNeedsCheck()
		m.readinessOutlastsFailures()
	}

	// The remaining rules have time limits, which hold only while etcd and the network work.
	if !g.w.reachesEtcd(g.w.now()) {
		return
	}

	g.plansAreFair()
	g.checksDrainAtMostHalf()

	for _, p := range g.partitions {
		p.partitionsAreOwned()
		p.controlsAreObeyed()
		p.hungCallsLosePartition()
	}

	for _, m := range filter(g.members, (*member).isPresent) {
		m.brokenMachinesAreDrained()
		m.healthFollowsChecks()
	}
}

// Ownership.

// No call starts once the lease can no longer be trusted, even if no timer has fired yet, as after a suspension.
func (c *call) noCallStartsWithoutTrust() {
	w, p := c.world(), c.by.process
	if isClosed(c.ctx.Done()) || p.isDead() || p.resumed != nil {
		return
	}

	// Err reads the clock, which the member should have done itself.
	isTakenOver := c.token < c.p.token && c.p.owner != nil && c.p.owner != c.by && !p.unaware.overlap(w.now(), w.now())
	if isTakenOver || (c.ctx.Err() != nil && !isTimeout(context.Cause(c.ctx))) {
		w.violatedf(c.p, "%v starts a call, although the owner is %v and its context has %v", c.by, c.p.owner, c.ctx.Err())
	}
}

// The context of each call is canceled before another member owns the partition, unless its process cannot know.
func (p *partition) callsEndBeforeTakeover() {
	w := p.group.w
	for _, c := range p.calls {
		former := c.by.process
		isExcused := former.isDead() || former.unaware.overlap(w.now(), w.now()) || former.suspended.overlap(c.began, w.now())
		if c.by.process.name != p.owner.process.name && c.token < p.token && !isClosed(c.ctx.Done()) && !isExcused {
			w.violatedf(p, "%v owns it while a call of %v runs", p.owner, c.by)
		}
	}
}

// An owner cancels its calls within a second if an operator takes the partition away with --force.
func (p *partition) ownersNoticeForce(revision int64) {
	w := p.group.w
	for _, c := range p.calls {
		if c.token <= revision && !isClosed(c.ctx.Done()) && !c.by.process.isDead() && w.reachesEtcd(w.now()-aftermath) {
			w.violatedf(p, "a call of %v goes on", c.by)
		}
	}
}

// Neither a rebalance nor a shutdown cancels a call. Only a timeout does, or the loss of the partition. The stall
// limit of another call does only if that call ignores it.
func (c *call) callsAreNotInterrupted() {
	w, cause := c.world(), context.Cause(c.ctx)
	mayBeLost := c.p.mayForget(outcome{c.by.process, c.began - aftermath}, w.now()-c.began+aftermath)
	isAborted := c.p.abortedAt >= c.began
	isOwnTimeout := errors.Is(cause, balancer.ErrDrainTimeout) || (isTimeout(cause) && (c.hasStalled() || isAborted))
	if cause != nil && !isOwnTimeout && !mayBeLost {
		w.violatedf(c.p, "a call of %v is canceled: %v", c.by, cause)
	}
}

// A partition has a working owner again within the TTL and a second, once members have stopped coming and going.
func (p *partition) partitionsAreOwned() {
	w := p.group.w
	isOrphaned := p.owner == nil || p.owner.process.isDead()
	isDue := isOrphaned && p.hasTaker() && w.changedAt < w.now()-tick && !p.isAwaited()
	if w.persists(p, w.leaseTTL()+time.Second, isDue) {
		w.violatedf(p, "it has no owner: %v", p.group)
	}
}

// In a planned move, the next owner claims a partition within 100 ms of its release, if etcd is near.
func (p *partition) handoversAreFast(h *handover) {
	w := p.group.w
	isQuiet := w.reachesEtcd(h.releasedAt-aftermath) && w.options.Latency == 0 && !h.to.process.hasBlockedLog
	isWanted := slices.Contains(p.group.assigned[h.to.process.name], p.id) && h.to.isLive() && !h.to.hasFailed
	if h.took > 100*time.Millisecond && p.handover == h && isQuiet && isWanted && !h.wasAwaited {
		w.violatedf(p, "%v has not claimed it for %v", h.to, h.took)
	}
}

// isAwaited reports whether the partition's member cannot claim it yet: a call hangs, or a restart is being delayed.
func (p *partition) isAwaited() bool {
	if p.part != nil && p.part.wasResetRightAway() {
		return true
	}

	isFailing := p.condition().Count > 0 && p.group.named(p.condition().OwnerID).isLive()
	return isFailing || slices.ContainsFunc(p.calls, func(c *call) bool { return !c.by.process.isDead() })
}

// A member never claims a partition that its source does not list.
func (p *partition) unlistedPartitionsAreNotClaimed() {
	if p.group.spec.Partitions > 1 && !p.owner.lists(p) {
		p.group.w.violatedf(p, "%v owns it", p.owner)
	}
}

// A call that has stalled and ignores its context does not keep its partition from another member.
func (p *partition) hungCallsLosePartition() {
	isHung := slices.ContainsFunc(p.calls, func(c *call) bool { return p.isOwnedBy(c.by) && c.hasStalled() })
	if w := p.group.w; w.persists(p, stallGrace+10*time.Second+w.drainTimeout(), isHung && p.hasTaker()) {
		w.violatedf(p, "%v keeps it: %v", p.owner, p.group)
	}
}

// Placement.

// A partition moves only if members, controls, etcd or checks give a reason. So errors of handlers move nothing, and
// neither does an outage that reaches all members' checks within 15 s.
func (p *partition) movesHaveCause(from string) {
	w := p.group.w
	if w.isSettled() && !slices.ContainsFunc(w.groups, func(g *group) bool { return !g.balancesByCount() }) {
		w.violatedf(p, "it is taken from %s: %v", from, p.group)
	}
}

// The planner does not keep changing its mind while its input stays the same.
func (g *group) plansDoNotFlap() {
	if len(g.w.groups) == 1 && g.spec.Kind != kindJob && !g.spec.Program.Dense && g.reassigned > 3*len(g.stated)+4 {
		g.w.violatedf(nil, "%d assignments have changed: %v", g.reassigned, g)
	}
}

// In a fleet that has settled, no move between two healthy members would bring their shares closer to their weights.
// That holds within a second of a member's recovery.
func (g *group) plansAreFair() {
	if g.w.now() < g.w.unsettledUntil || !g.balancesByCount() || !g.isUnconstrained() {
		return
	}

	members := filter(g.members, (*member).accepts)
	for _, from := range members {
		for _, to := range members {
			isUnfair := to.hasRoom() && (to.share()+1)*from.options.Weight <= (from.share()-1)*to.options.Weight
			if g.w.persists([2]*member{from, to}, tick, isUnfair) {
				g.w.violatedf(nil, "%v should have more than that of %v: %v", to, from, g)
			}
		}
	}
}

// Summed over all streams, the shares of equal pods differ by at most one, unless a watch has dropped events.
func (w *world) podsAreBalanced() {
	isUniform := func(g *group) bool {
		return g.balancesByCount() && g.isUnconstrained() && g.spec.Without == nil &&
			count(g.members, (*member).accepts) == len(w.liveProcesses())
	}

	areEqual := w.options.Weights == nil && w.options.Capacities == nil
	dropsEvents := slices.ContainsFunc(w.scenario.Steps, func(s step) bool { return s.How == "watches" })
	if !w.isSettled() || !areEqual || dropsEvents || count(w.groups, isUniform) < len(w.groups) {
		return
	}

	var totals []int
	for _, p := range w.liveProcesses() {
		totals = append(totals, p.share())
	}

	if w.persists(w, 10*time.Second, len(totals) > 0 && slices.Max(totals)-slices.Min(totals) > 1) {
		w.violatedf(nil, "the pods have %v partitions", totals)
	}
}

func (p *process) share() (n int) {
	for _, m := range p.members {
		n += m.share()
	}

	return n
}

// A pause, a drain and a pin take effect within the drain timeout.
func (p *partition) controlsAreObeyed() {
	g, w := p.group, p.group.w
	if !p.isOwnedBy(p.owner) {
		return
	}

	pinned := g.named(decode[groups.Control](g.records["control/pin/"+p.id]).OwnerID)
	isPinnedElsewhere := pinned != nil && pinned != p.owner && pinned.couldTake(p) && w.options.Grace == 0
	mustLeave := p.isPaused() || g.hasControl(groups.Drain, p.owner.process.name) || isPinnedElsewhere
	if w.persists([2]any{p, p.owner}, w.drainTimeout()+5*time.Second, mustLeave) {
		w.violatedf(p, "%v keeps it: %v", p.owner, g)
	}
}

// Checks.

// timeToRecover is how long after its last fault a member is healthy again, at the latest.
const timeToRecover = 71 * time.Second

// A member calls its check before it joins, so that a broken newcomer gets nothing.
func (m *member) membersCheckBeforeJoining() {
	if m.options.Check != nil && m.checks == 0 {
		m.process.w.violatedf(nil, "%v has joined", m)
	}
}

// A check is never called concurrently, even if it ignores its context.
func (m *member) checksDoNotOverlap() {
	if m.checksRunning > 0 {
		m.process.w.violatedf(nil, "the check of %v is still running", m)
	}
}

// A member is unhealthy for a minute after a failed check, and healthy 70 s after its last fault and its join.
func (m *member) healthFollowsChecks() {
	w := m.process.w
	hasJustFailed := m.checkFailedAt > 0 && w.now() < m.checkFailedAt+time.Minute
	since := w.now() - timeToRecover
	hasRecovered := m.joinedAt < since && !w.hasFaultSince(m.process.machine, since) && w.reachesEtcd(since)

	isHealthy := m.health() == groups.Healthy
	if w.persists(m, 7*time.Second, isHealthy && hasJustFailed) || w.persists(m, tick, !isHealthy && hasRecovered) {
		w.violatedf(nil, "%v is %q, and its check last failed at %v", m, m.health(), m.checkFailedAt)
	}
}

// If at least half of the members are healthy, one whose check fails has nothing assigned within 45 s.
func (m *member) brokenMachinesAreDrained() {
	g, w := m.group, m.process.w
	eligible := filter(g.members, (*member).isEligible)
	isMinority := 2*count(eligible, (*member).accepts) >= len(eligible) && len(eligible) > 0
	isStable := len(g.stated) == count(g.members, (*member).isPresent)

	isDue := m.options.Check != nil && m.isBroken() && isMinority && isStable && len(g.keys("control/pin/")) == 0
	if w.persists(m, 45*time.Second, isDue && m.share() > 0) {
		w.violatedf(nil, "%v keeps its share: %v", m, g)
	}
}

// Checks take all partitions from at most half of the members. So a broken majority keeps its share.
func (g *group) checksDrainAtMostHalf() {
	w, members := g.w, filter(g.members, (*member).isEligible)
	isPlain := w.now() > w.unsettledUntil && g.balancesByCount() && g.isUnconstrained() && w.options.Weights == nil &&
		len(g.keys("control/pause/")) == 0

	// Members that are merely unsteady keep what they have, which may be nothing.
	drained := count(members, func(m *member) bool { return m.share() == 0 && m.health() == groups.Failing })

	// A cordoned member keeps its partitions too, so the others cannot get those.
	available := len(g.partitions)
	for _, m := range g.members {
		if m.isLive() && !m.isEligible() {
			available -= m.share()
		}
	}

	if w.persists(g, 5*time.Second, isPlain && available >= len(members) && drained > len(members)/2) {
		w.violatedf(nil, "%d have nothing: %v", drained, g)
	}
}

// A check's error is in no record but its member's.
func (g *group) checkErrorsStayPrivate(key, value string) {
	if strings.Contains(value, errCheck.Error()) && !strings.HasPrefix(key, "member/") {
		g.w.violatedf(nil, "%s is %s", key, value)
	}
}

// Readiness.

// A member with partitions is ready only after a success or with an excuse, so that a bad release stops at its first
// pod. The excuse of a plain handler is 5 s without a failure. A consumer needs one in all its partitions at once.
func (m *member) failingMembersAreNotReady() {
	w := m.process.w
	kept := filter(m.owned(), func(p *partition) bool { return slices.Contains(m.group.assigned[m.process.name], p.id) })

	switch m.group.spec.Kind {
	case kindPlain:
		isQuiet := func(p *partition) bool { return cmp.Or(p.failedAt, w.now())-p.claimedAt >= 3*time.Second }
		m.mayHaveWorked = m.mayHaveWorked || slices.ContainsFunc(m.owned(), isQuiet)
	case kindConsumer:
		m.mayHaveWorked = m.mayHaveWorked || (len(kept) > 0 && count(kept, (*partition).lacksExcuse) == 0)
	default:
		isDelayed := func(p *partition) bool { return p.part.due > p.claimedAt || !p.condition().RetryAt.IsZero() }
		m.mayHaveWorked = m.mayHaveWorked || slices.ContainsFunc(m.owned(), isDelayed)
	}

	// If another client has taken a partition, its handler may still be running, which the model does not see.
	m.mayHaveWorked = m.mayHaveWorked || m.process.unaware.overlap(w.now(), w.now())

	if w.persists(m, 2*time.Second, !m.mayHaveWorked && len(kept) > 0 && m.runner.Ready() == nil) {
		w.violatedf(kept[0], "%v is ready", m)
	}
}

// Failures never make a consumer unready, once a call has succeeded. Only etcd and a shutdown do.
func (m *member) readinessOutlastsFailures() {
	if w := m.process.w; w.persists(m, tick, m.hasSucceeded && m.lacksProof()) {
		w.violatedf(nil, "%v: %v", m, m.runner.Ready())
	}
}

// lacksProof reports whether the member is unready because of its handlers.
func (m *member) lacksProof() bool {
	err := m.runner.Ready()
	return err != nil && strings.Contains(err.Error(), "no handler has proved healthy")
}

// A process is not alive while a call is still running a minute after its run was aborted.
func (c *call) hungCallsFailLiveness() {
	p, w := c.by.process, c.world()
	limit := c.by.options.StallLimit
	took := w.now() - c.began - c.slack
	isHung := limit > 0 && took > limit+stallGrace+time.Minute+tick && c.by.group.spec.Kind != kindPlain
	if isHung && c.by.isLive() && !p.suspended.overlap(c.began, w.now()) && c.by.alive() == nil {
		w.violatedf(c.p, "%v is alive", c.by)
	}
}

// alive returns the result of a liveness probe.
func (m *member) alive() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()

	m.process.w.unlocked(func() { err = m.runner.Alive(ctx) })
	return err
}

// A member is not ready before its check has passed.
func (m *member) readinessNeedsCheck() {
	if m.options.Check != nil && !m.checkHasPassed && m.group.spec.Kind != kindJob && m.runner.Ready() == nil {
		m.process.w.violatedf(nil, "%v is ready", m)
	}
}

// Once the faults are over.

// patience is how long a partition may make no progress: the longest delay that a handler requests and a backoff, or a
// grace and the time to drain a broken machine.
const patience = 4 * time.Minute

// Each partition does all its work, except what a lasting fault of an event or a part prevents.
func (g *group) groupsCatchUp() {
	for _, p := range g.partitions {
		remaining := func() int {
			n, _ := g.work.remaining(p)
			return n
		}

		for before := remaining(); before > 0; before = remaining() {
			hasMoved := func() bool { return remaining() != before || g.makesWayFor(p) }
			if !g.w.eventually(patience, hasMoved) && !g.w.eventually(p.timeToSplit(), hasMoved) {
				g.w.violatedf(p, "%d events or steps remain: %v", before, g)
			}

			g.w.sleep(tick)
		}
	}
}

// timeToSplit returns how long a good event may need to get out of a failing batch, if the retries of other keys run
// into the stall limit. The batch fails three times as a whole, is halved up to four times, and waits for its turn each
// time.
func (p *partition) timeToSplit() time.Duration {
	if p.log == nil || p.log.program().batchSize() == 1 {
		return 0
	}

	others := max(0, len(p.log.currentRun().failing)-1)
	return 7 * time.Duration(others) * p.group.w.options.StallLimit.get()
}

// makesWayFor reports whether a part of a job is waiting for others, which are being worked on, or an event for first
// calls that are slow to fail.
func (g *group) makesWayFor(p *partition) bool {
	if p.log != nil {
		isSlow := func(c *eventCall) bool { return !c.isRetry && c.fault != nil }
		r := p.log.currentRun()

		// After a recreation, the events that were read before are handled first.
		handlesLostEvents := r.generation != p.log.generation && r.succeededAt > g.w.now()-2*tick
		return handlesLostEvents || slices.ContainsFunc(r.calls, isSlow)
	}

	isWorking := func(other *partition) bool { return len(other.calls) > 0 && other.calls[0].fault == nil }
	return g.spec.Kind == kindJob && len(p.calls) == 0 && slices.ContainsFunc(g.partitions, isWorking)
}

func (p *partition) isStuck() bool {
	_, isStuck := p.group.work.remaining(p)
	return isStuck
}

// Each working member becomes ready. A partition that is stuck prevents that only if it was not blocked before.
func (g *group) membersBecomeReady() {
	for _, m := range g.liveMembers() {
		isExcused := func() bool {
			return !m.isLive() || m.isBroken() || slices.ContainsFunc(m.owned(), (*partition).blocksRollout)
		}

		if !g.w.eventually(patience, func() bool { return m.runner.Ready() == nil || isExcused() }) {
			g.w.violatedf(g.partitions[0], "%v: %v: %v", m, m.runner.Ready(), g)
		}
	}
}

func (p *partition) blocksRollout() bool {
	isStillBlocked := p.log != nil && p.log.wasBlocked && p.log.checkpoint.State.Blocked

	// An event on which a Loop always fails is no excuse.
	failsLoop := p.log != nil && slices.ContainsFunc(p.log.events, p.log.failsLoop)
	return p.isStuck() && (!isStillBlocked || failsLoop)
}

// No error fails a liveness probe, and a hung call no longer does once it has returned.
func (g *group) membersStayAlive() {
	for _, m := range g.liveMembers() {
		if err := m.alive(); err != nil && m.isLive() && !m.hasCall() {
			g.w.violatedf(nil, "%v: %v", m, err)
		}
	}
}

// A partition that works again stops reporting a failure.
func (g *group) failuresAreCleared() {
	for _, p := range g.partitions {
		if !g.w.eventually(patience, func() bool { return g.records["report/failure/"+p.id] == "" || p.isStuck() }) {
			g.w.violatedf(p, "it still reports %s", g.records["report/failure/"+p.id])
		}
	}
}

// A group without work and without failures stops writing to etcd.
func (g *group) idleGroupsWriteNothing() {
	const rest = 65 * time.Second
	isIdle := func() bool { return g.w.now()-g.writtenAt > rest }

	// The load of a partition is measured over five minutes.
	if !slices.ContainsFunc(g.partitions, (*partition).isStuck) && !g.w.eventually(7*time.Minute, isIdle) {
		g.w.violatedf(nil, "%s is still written: %v", g.written, g)
	}
}

// Shutdown.

// Run returns only if it is asked to.
func (m *member) membersKeepRunning(err error) {
	m.process.w.violatedf(nil, "%v returns %v", m, err)
}

// A shutdown takes no longer than the drain timeout and the time to leave, even if etcd does not respond.
func (m *member) shutdownsAreTimely() {
	p, w := m.process, m.process.w
	limit := w.drainTimeout() + w.leaseTTL() + w.leaseTTL()/10 + 2*time.Second
	if w.reachesEtcd(p.stoppedAt) {
		limit = w.drainTimeout() + w.leaseTTL()/2
	}

	if took := w.now() - p.stoppedAt; !p.isLive() && m.group.spec.Kind != kindCallers && took > limit {
		w.violatedf(nil, "%v took %v", m, took)
	}
}

// While etcd works, a member leaves without an error, unless a call has outlasted the drain timeout. A job also names
// the parts that have failed or remain.
func (m *member) shutdownsSucceed(err error) {
	w := m.process.w
	_, hasFailedParts := errors.AsType[*job.Error](err)
	isOfJob := m.group.spec.Kind == kindJob && (hasFailedParts || errors.Is(err, context.Canceled))

	hadCall := m.hasCall() || m.callEndedAt > m.process.stoppedAt+w.drainTimeout()

	switch joined, isJoined := err.(interface{ Unwrap() []error }); {
	case isJoined && !errors.Is(err, balancer.ErrOwnerInUse):
		for _, part := range joined.Unwrap() {
			m.shutdownsSucceed(part)
		}
	case err == nil, isOfJob, errors.Is(err, balancer.ErrDrainTimeout), errors.Is(err, balancer.ErrOwnerInUse):
	case hadCall && strings.Contains(err.Error(), "have not returned"):
	case w.reachesEtcd(w.now()-w.drainTimeout()-aftermath) && m.group.spec.Kind != kindCallers:
		w.violatedf(nil, "%v returns %v", m, err)
	}
}

// A group has no member without the record that keeps members of the other kind out.
func (g *group) membersStateKind() {
	want := `{"kind":"stream"}`
	if g.spec.Kind == kindJob {
		want = `{"kind":"job"}`
	}

	if found := g.records["control/kind"]; found != want {
		g.w.violatedf(nil, "the group has a member, but its kind is %q instead of %q", found, want)
	}
}

// When all members have left, no record that belongs to one remains.
func (g *group) noRecordOutlivesItsMember() {
	left := g.keys("ownership/", "member/", "planner/", "grace/", "report/failure/", "report/lag/")
	if len(left) > 0 && !g.w.scenario.has("lose leases") {
		g.w.violatedf(nil, "%v remain", left)
	}
}

// Nothing waits forever.
func (w *world) runsEnd() {
	if w.now() > 6*time.Hour {
		w.violatedf(nil, "the run is still in phase %d", w.phase)
	}
}
