package simulation

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file has an etcd that comes back empty, and the model of what the fleet can put back.

// timeToLearn is how long a process may take to learn of a record: a renewal of its lease, or a processor's round.
const timeToLearn = 15 * time.Second

// loss is the loss of a group's records. A scenario has at most one.
type loss struct {
	stoppedAt, emptiedAt time.Duration

	informed []*member // They must have known that the group has checkpoints.

	isMarked    bool // A process has paused the group.
	wasPreceded bool // Before that, a process that is not informed has joined the new etcd.
}

// trail is the recent past of a partition's records, which tells what processes may know about them.
type trail struct {
	checkpoints []storedValue // oldest first
	owner       *member       // or nil; processors count too
	owners      []*member     // all that it has had

	// When the first checkpoint was stored, when the owner has changed, and when the pause has.
	begunAt, movedAt, pausedAt time.Duration

	resumedAt time.Duration // when an operator has last resumed it; never while that command runs
	pauses    int           // steps that want it paused
}

type storedValue struct {
	value string
	at    time.Duration
}

// lostPartition is what a partition had when etcd lost it, and what has become of that.
type lostPartition struct {
	owner *member // nil unless it must have known that it is the owner

	checkpoint   string   // as stored; "" for none
	acknowledged []string // One of these is the last that its owner knows of.
	pause        string   // an operator's that informed members must have known; "" for none

	steps []outcome // of a job's part

	isKnown         bool // to all informed processes
	hasFormerOwner  bool // Another process may still take itself for the owner.
	isBack          bool // One of acknowledged was put back.
	isIntact        bool // checkpoint was put back before any claim, so the loss excuses nothing.
	wasClaimed      bool // in the new etcd
	wasPaused       bool // likewise
	wasStartedFirst bool // A new process had stored a checkpoint when a survivor paused it.
	wasOverruledAt  time.Duration
	earlierVersions map[string]bool // all checkpoints from before the loss that the model has seen
}

// addLoss inserts an empty etcd into some of the scenarios that permit it. It has random numbers of its own, so that
// the rest of each scenario is what it would be without it.
func (g *generator) addLoss() {
	g.random = rand.New(rand.NewPCG(g.s.Seed, 8))

	// Few scenarios with plain handlers permit it, so all of those get it.
	isChosen := g.oneIn(3) || g.s.hasGroup(kindPlain)
	if !isChosen || !g.s.permitsLossOfEtcd() {
		return
	}

	s := step{
		After:   pick(g, 3*second, 20*second, 20*second, 40*second),
		Do:      "empty etcd",
		How:     maybe(g, 2, "crash", "late", "replace"),
		For:     pick(g, 0, 12*second, 30*second),
		Machine: g.random.IntN(g.s.Machines),
		N:       g.random.IntN(7),
	}
	added := []step{s}

	if g.s.Groups[0].Kind != kindProcessors && g.oneIn(3) {
		pause := step{Do: "pause", For: 200 * second, Partition: g.random.IntN(g.s.Groups[0].Partitions)}
		added = []step{pause, s}
	}

	at := g.random.IntN(len(g.s.Steps) + 1)
	if s.How == "replace" && g.oneIn(2) {
		added[len(added)-1].How = "overtake"
	}

	g.s.Steps = slices.Insert(g.s.Steps, at, added...)
}

// permitsLossOfEtcd reports whether the model can follow that. It cannot take back an operator's edits, or tell the
// token of a suspended process from those of the new etcd.
func (s scenario) permitsLossOfEtcd() bool {
	return len(s.Groups) == 1 && !s.hasGroup(kindCallers) &&
		!s.has("pin", "drain", "cordon", "reset", "retry", "skip", "rewind", "lose leases", "delete record", "revoke",
			"repeat", "expire", "truncate", "recreate", "restore", "restore both", "empty database", "compact", "leader",
			"slow etcd", "no space", "restore etcd", "suspend", "to end")
}

// emptyEtcd replaces etcd by one without data, whose revisions start over. Meanwhile a process may die, be replaced, or
// be cut off. Its replacement may overtake all others. The operator later resumes what the fleet has left paused.
func (w *world) emptyEtcd(s step) {
	g := w.groups[0]
	if !w.scenario.permitsLossOfEtcd() || w.restoring {
		return
	}

	// This is never taken back, so that the scenario has one loss.
	w.restoring = true

	down := max(s.For.get(), w.leaseTTL())
	stoppedAt := w.now()
	w.disturbAll(down)
	w.etcd.Stop()

	if p := w.machines[s.Machine]; p != nil {
		switch s.How {
		case "crash":
			p.crash()
		case "replace":
			p.crashAndRestart(step{})
		case "overtake":
			w.cutAllBut(p, down+time.Duration(1+s.N)*time.Second)
			p.crashAndRestart(step{})
		case "late":
			w.goStep(func() { p.cut(step{How: "refused", For: duration(down) + duration(s.N)*10*second}) })
		}
	}

	w.sleep(down)
	g.stopWatching()
	g.recordLoss(stoppedAt)
	w.etcd.RestoreWithBump(w.empty, 0)

	kvs, revision := w.etcd.List(g.prefix)
	g.load(kvs)
	g.watch(revision + 1)
	if r, isRecorded := g.work.(*recorded); isRecorded {
		r.beginHistory(revision)
	}

	w.etcd.Start()

	// The runbook has the operator wait until all processes are back.
	isHung := func(m *member) bool { return m.isHung }
	w.eventually(never, func() bool {
		return w.reachesEtcd(w.now()-timeToLearn) && !slices.ContainsFunc(g.members, isHung)
	})

	for _, p := range g.partitions {
		if p.lost != nil {
			p.survivorsPutCheckpointsBack()
			p.survivorsLiftPauses()
			p.operatorsPausesComeBack()
			p.pausesKeepNoNewCheckpoint()
		}
	}

	g.resumeAfterLoss()
}

// cutAllBut keeps all processes except one from etcd.
func (w *world) cutAllBut(spared *process, d time.Duration) {
	for _, p := range w.processes {
		if p != spared {
			w.goStep(func() { p.cut(step{How: "refused", For: duration(d)}) })
		}
	}
}

// resumeAfterLoss is "tenure partition resume --lost". The operator also lifts again the pauses that have come back
// although they were lifted around the time of the loss.
func (g *group) resumeAfterLoss() {
	for _, p := range g.partitions {
		if p.isPausedByLoss() || (p.isPaused() && p.trail.pauses == 0 && p.pause().ByOperator()) {
			g.removeControl(groups.Pause, p.id)
		}
	}
}

func (p *partition) pause() groups.Control {
	return decode[groups.Control](p.group.records["control/pause/"+p.id])
}

func (p *partition) isPausedByLoss() bool { return p.pause().Lost }

// isPausedBySurvivor reports whether the partition has the pause of the loss, or an operator's from before it.
func (p *partition) isPausedBySurvivor() bool {
	stoppedAt := p.group.w.began.Add(p.group.loss.stoppedAt)
	wasPutBack := p.pause().ByOperator() && p.pause().SetAt.Before(stoppedAt)

	return p.isPausedByLoss() || wasPutBack
}

// hasNewCheckpoint reports whether the partition has a checkpoint that the lost etcd never had. That of a finished part
// does not count, because all its work is done.
func (p *partition) hasNewCheckpoint() bool {
	stored := p.group.records["checkpoint/"+p.id]
	c, _, _ := record.DecodeCheckpoint([]byte(stored))

	return stored != "" && !p.lost.earlierVersions[stored] && !c.State.Finished
}

// recordLoss notes what the fleet must have known when etcd stopped.
func (g *group) recordLoss(stoppedAt time.Duration) {
	w := g.w
	g.loss = &loss{stoppedAt: stoppedAt, emptiedAt: w.now()}

	// A member that hangs gives its lease up, and learns nothing until it continues.
	wasConnected := func(m *member) bool {
		since := stoppedAt - timeToLearn
		return !m.process.faults.overlap(since, stoppedAt-1) && !m.hangs.overlap(since, stoppedAt-1)
	}
	isOld := func(at time.Duration) bool { return at > 0 && at < stoppedAt-timeToLearn }
	hasCheckpoints := slices.ContainsFunc(g.partitions, func(p *partition) bool { return isOld(p.trail.begunAt) })

	g.loss.informed = filter(g.members, func(m *member) bool {
		return hasCheckpoints && m.isLive() && wasConnected(m) && isOld(m.firstRecordAt)
	})

	for _, p := range g.partitions {
		t := p.trail
		lost := &lostPartition{checkpoint: g.records["checkpoint/"+p.id], earlierVersions: make(map[string]bool)}
		p.lost = lost

		// The responses to the last writes may have been lost with etcd.
		lost.acknowledged = []string{""}
		for _, c := range t.checkpoints {
			if c.at < stoppedAt-w.requests() {
				lost.acknowledged = nil
			}

			lost.acknowledged = append(lost.acknowledged, c.value)
			lost.earlierVersions[c.value] = true
		}

		if t.owner != nil && wasConnected(t.owner) && t.movedAt < stoppedAt-w.requests() {
			lost.owner = t.owner
		}

		if p.pause().ByOperator() && isOld(t.pausedAt) && t.resumedAt < t.pausedAt {
			lost.pause = g.records["control/pause/"+p.id]
		}

		if p.part != nil {
			lost.steps = slices.Clone(p.part.steps)
		}

		lost.isKnown = isOld(t.begunAt) && !p.wasDropped && p.isListed()
		lost.hasFormerOwner = (!g.hasOnlyMembers() && !isOld(t.movedAt)) ||
			slices.ContainsFunc(g.members, func(m *member) bool {
				return m != t.owner && m.isLive() && !wasConnected(m) && slices.Contains(t.owners, m)
			})

		p.wasInList = false
		p.forgetTokens()
	}
}

// forgetTokens starts the fencing tokens over. It stands for a destination whose operator has raised etcd's revision.
func (p *partition) forgetTokens() {
	p.fence = 0
	p.called = nil
	p.pauseRevision = 0

	// The calls that ignore their context are older than all that follow.
	for _, c := range p.calls {
		c.token = -1
	}

	if l := p.log; l != nil {
		runs := make(map[int64]*run)
		for token, r := range l.runs {
			runs[-token] = r
		}

		for _, e := range l.events {
			e.token = -e.token
		}

		delete(runs, 0)
		l.runs = runs
		l.movedAt = 0
	}

	if p.part != nil {
		for _, t := range slices.Concat(p.part.tries, p.part.earlierTries) {
			t.token = -1
			t.hasDied = t.hasDied && !p.group.w.excuses(limitLostAttempts, true)
			t.mustCount = t.mustCount && !p.group.w.excuses(limitLostAttempts, true)
		}
	}
}

// followForLoss updates the trails after a change of a record, and checks the changes that follow a loss.
func (g *group) followForLoss(key string, kv *mvccpb.KeyValue) {
	w, value := g.w, string(kv.Value)
	kind, name, _ := strings.Cut(key, "/")

	switch id, isPause := strings.CutPrefix(key, "control/pause/"); {
	case isPause:
		p := g.partition(id)
		p.trail.pausedAt = w.now()

		if p.lost != nil {
			p.lost.wasPaused = true
			p.lost.wasStartedFirst = p.lost.wasStartedFirst || (p.isPausedBySurvivor() && p.hasNewCheckpoint())
		}

	case key == "control/"+record.ControlLost && g.loss != nil:
		g.loss.isMarked = !decode[record.Loss](value).Provisional

	case kind == "member" && value != "":
		version := decode[groups.MemberRecord](value).ProgramVersion
		g.wroteRecord(find(g.members, func(m *member) bool { return m.process.id == version }))

	case kind == "ownership":
		ownership, _, _ := record.DecodeOwnership(kv.Value)
		g.partition(name).followOwner(ownership.OwnerID)

	case kind == "checkpoint":
		g.partition(name).followCheckpoint(value)
	}
}

// wroteRecord notes that etcd has a member's record or one of its ownerships. m may be nil.
func (g *group) wroteRecord(m *member) {
	if m == nil {
		return
	}

	if m.firstRecordAt == 0 {
		m.firstRecordAt = g.w.now()
	}

	m.hasRejoined = g.loss != nil

	switch l := g.loss; {
	case l == nil:
	case slices.Contains(l.informed, m):
		m.survivorsPauseFirst()
	case !l.isMarked:
		l.wasPreceded = true
	}
}

func (p *partition) followOwner(ownerID string) {
	g := p.group

	owner := find(g.members, func(m *member) bool { return m.process.id == ownerID })
	if owner == nil {
		owner = g.named(ownerID)
	}

	if owner != p.trail.owner {
		p.trail.owner = owner
		p.trail.owners = append(p.trail.owners, owner)
		p.trail.movedAt = g.w.now()
	}

	g.wroteRecord(owner)

	if owner != nil && p.lost != nil && !p.lost.wasClaimed {
		p.lost.wasClaimed = true
		p.partitionsDoNotStartOver()
	}
}

func (p *partition) followCheckpoint(value string) {
	w, lost := p.group.w, p.lost
	if lost == nil {
		p.trail.checkpoints = append(p.trail.checkpoints, storedValue{value, w.now()})
		p.trail.begunAt = p.trail.checkpoints[0].at
		return
	}

	switch {
	case value == "" && p.isPausedBySurvivor():
		lost.wasStartedFirst = true
		p.overrule()

	case lost.earlierVersions[value]:
		lost.isBack = lost.isBack || slices.Contains(lost.acknowledged, value)
		lost.isIntact = value == lost.checkpoint && !lost.wasClaimed

		if lost.wasClaimed {
			p.overrule()
		}

		if p.part != nil {
			p.part.recallLostSteps()
		}
	}
}

// overrule notes that a survivor has deleted or replaced the checkpoint of a process that has started the partition
// elsewhere. That learns of it when its next checkpoint conflicts, and the model cannot tell which events are owed
// until then.
func (p *partition) overrule() {
	w := p.group.w
	w.excuses(limitFirstOnEmpty, true)
	w.disturbAll(auditInterval)
	p.lost.wasOverruledAt = w.now()

	if p.log != nil {
		// The series of skips is part of that checkpoint.
		p.log.skipsInARow = 0

		for _, e := range p.log.events {
			e.fate = fateUnsure
		}
	}
}

// wasStartedElsewhere reports whether a reader that was opened at a time has started before it was overruled.
func (p *partition) wasStartedElsewhere(at time.Duration) bool {
	isBetween := p.lost != nil && at > p.group.loss.emptiedAt && at <= p.lost.wasOverruledAt
	return p.group.w.excuses(limitFirstOnEmpty, isBetween)
}

// recallLostSteps counts the steps from before the loss again. A new process has started the part over, but the
// checkpoint that was put back continues after them.
func (p *part) recallLostSteps() {
	lost := p.p.lost
	if lost == nil || len(p.steps) >= len(lost.steps) {
		return
	}

	if p.world().excuses(limitPutBack, lost.wasOverruledAt > 0) {
		p.steps = append(p.steps, lost.steps[len(p.steps):]...)
	}
}

// wasResumed reports whether an operator has resumed the partition since the loss began.
func (p *partition) wasResumed() bool { return p.trail.resumedAt >= p.group.loss.stoppedAt }

// hasSurvivor reports whether the partition's owner has outlived the loss.
func (p *partition) hasSurvivor() bool { return p.lost.owner != nil && p.lost.owner.isLive() }

// hasUninformedSurvivor reports whether a process may have paused the group with outdated knowledge. It may have
// stopped since.
func (g *group) hasUninformedSurvivor() bool {
	return slices.ContainsFunc(g.members, func(m *member) bool {
		hasSurvived := m.isLive() || m.hasRejoined
		return hasSurvived && !slices.Contains(g.loss.informed, m) && m.firstRecordAt > 0
	})
}

// wasOverlooked reports whether the group was paused without the partition, which its first process may not have known.
func (p *partition) wasOverlooked() bool {
	g := p.group
	return g.loss.isMarked && !p.lost.wasPaused && (!p.lost.isKnown || g.hasUninformedSurvivor())
}

// wasLostWithEtcd reports whether an empty etcd may have taken what the partition had stored at a time.
func (p *partition) wasLostWithEtcd(at time.Duration) bool {
	if p.lost == nil || p.lost.isIntact {
		return false
	}

	w := p.group.w

	return w.excuses(limitNotPutBack, at <= p.group.loss.emptiedAt) ||
		w.excuses(limitFirstOnEmpty, at <= p.lost.wasOverruledAt)
}

// wasJustPutBack reports whether the partition's checkpoint is the one that its owner had before the loss. It replaces
// what others have written to the empty etcd, even if one of them still owns the partition.
func (p *partition) wasJustPutBack() bool {
	stored := p.group.records["checkpoint/"+p.id]
	return p.group.w.excuses(limitPutBack, p.lost != nil && slices.Contains(p.lost.acknowledged, stored))
}

// wasEmptiedSince reports whether the group has lost its records since a time.
func (g *group) wasEmptiedSince(at time.Duration) bool {
	return g.loss != nil && at <= g.loss.emptiedAt
}

// hasLostSkip reports whether an empty etcd has taken the record of the event's skip.
func (e *event) hasLostSkip() bool {
	g := e.log.p.group
	return g.w.excuses(limitLostSkips, e.state == stateSkipped && g.wasEmptiedSince(e.settled.at))
}
