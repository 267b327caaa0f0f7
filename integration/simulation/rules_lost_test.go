package simulation

import "slices"

// The rules for an etcd that comes back empty.

// A process that knows of checkpoints pauses the group before it joins the new etcd or claims anything there.
func (m *member) survivorsPauseFirst() {
	g := m.group
	m.expectf(g.loss.isMarked || g.w.excuses(limitFirstOnEmpty, g.loss.wasPreceded), "it has not paused the group")
}

// A partition that had a checkpoint is not claimed without one, unless an operator has resumed it, or no survivor was
// first. This is called at its first claim.
func (p *partition) partitionsDoNotStartOver() {
	g, w := p.group, p.group.w
	if p.lost.checkpoint == "" {
		return
	}

	p.expectf(g.records["checkpoint/"+p.id] != "" || w.excuses(limitNotPutBack, p.wasResumed()) ||
		w.excuses(limitFirstOnEmpty, g.loss.wasPreceded) || w.excuses(limitFormerOwner, p.lost.hasFormerOwner) ||
		w.excuses(limitUnlearned, !p.lost.isKnown || slices.Contains(p.lost.acknowledged, "") || p.wasOverlooked()),
		"%v starts it over", p.trail.owner)
}

// An owner that survives puts back its last acknowledged checkpoint. This and the following rules are called once all
// processes have been back for a while.
func (p *partition) survivorsPutCheckpointsBack() {
	g, w := p.group, p.group.w
	if p.hasSurvivor() && !slices.Contains(p.lost.acknowledged, "") {
		p.expectf(p.lost.isBack || w.excuses(limitFormerOwner, p.lost.hasFormerOwner) ||
			w.excuses(limitFirstOnEmpty, g.loss.wasPreceded) || w.excuses(limitNotPutBack, p.wasResumed()) ||
			w.excuses(limitUnlearned, p.wasOverlooked() && p.lost.wasClaimed),
			"%v has not put back %s", p.lost.owner, p.lost.checkpoint)
	}
}

// The loss leaves no pause on a partition whose owner survives. Without a checkpoint, the owner needs proof.
func (p *partition) survivorsLiftPauses() {
	if p.hasSurvivor() {
		hasNone := slices.Contains(p.lost.acknowledged, "")
		p.expectf(!p.isPausedByLoss() || p.group.w.excuses(limitNoProof, hasNone), "%v has left it paused", p.lost.owner)
	}
}

// The checkpoint of a process that was first does not outlast a survivor's pause. It would pass for progress, so the
// operator would resume the partition without an import, beyond the events of the outage.
func (p *partition) pausesKeepNoNewCheckpoint() {
	if p.lost.wasStartedFirst && p.isPausedBySurvivor() && !p.wasResumed() {
		p.expectf(!p.hasNewCheckpoint(), "it is paused, but has %s", p.group.records["checkpoint/"+p.id])
	}
}

// An operator's pause comes back as it was, unless an operator has paused or resumed the partition since.
func (p *partition) operatorsPausesComeBack() {
	g := p.group
	if p.lost.pause == "" || p.wasResumed() || !slices.ContainsFunc(g.loss.informed, (*member).isLive) {
		return
	}

	isRenewed := p.pause().SetAt.After(g.w.began.Add(g.loss.stoppedAt))

	p.expectf(g.records["control/pause/"+p.id] == p.lost.pause || isRenewed ||
		g.w.excuses(limitFirstOnEmpty, g.loss.wasPreceded) ||
		g.w.excuses(limitUnlearned, g.hasUninformedSurvivor()),
		"its pause is %q, and was %s", g.records["control/pause/"+p.id], p.lost.pause)
}
