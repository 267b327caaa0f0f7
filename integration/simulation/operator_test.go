package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

// Operators make the same calls as the command: package edit computes a checkpoint, and package groups writes it.

const operatorID = "operator"

// operate makes requests as the operator, and reports whether they have succeeded.
func (w *world) operate(requests func(ctx context.Context) error) bool {
	var err error
	w.unlocked(func() { err = requests(w.t.Context()) })
	if err != nil {
		w.tracef("the operator gets: %v", err)
	}

	return err == nil
}

// insist repeats a command until it succeeds.
func (w *world) insist(command func() bool) {
	for !command() && !w.wait(w.over, 5*time.Second) { //nolint:revive // The condition does the work.
	}
}

func (g *group) setControl(kind groups.ControlKind, name, owner string) {
	g.w.operate(func(ctx context.Context) error {
		return admin.SetControl(ctx, g.w.operator, g.id, kind, groups.Control{OwnerID: owner, SetBy: operatorID}, name)
	})
}

func (g *group) removeControl(kind groups.ControlKind, name string) {
	if kind == groups.Pause {
		p := g.partition(name)
		p.trail.resumedAt = never
		defer func() { p.trail.resumedAt = g.w.now() }()
	}

	g.w.insist(func() bool {
		return g.w.operate(func(ctx context.Context) error {
			return admin.RemoveControl(ctx, g.w.operator, g.id, kind, name)
		})
	})
}

// control is "tenure partition pause" or "pin", or "tenure member drain" or "cordon", and later its opposite.
func control(kind groups.ControlKind) action {
	return func(w *world, s step) {
		p, target := w.partitionOf(s), w.machines[s.Machine]
		if target == nil || !p.group.hasOnlyMembers() {
			return
		}

		name, owner := target.name, ""
		switch kind {
		case groups.Pause:
			name = p.id
			p.trail.pauses++
			defer func() { p.trail.pauses-- }()
		case groups.Pin:
			name, owner = p.id, target.name
		default:
		}

		p.group.setControl(kind, name, owner)
		w.sleep(s.For.get())
		p.group.removeControl(kind, name)
	}
}

// workAroundLastingFaults does what the documentation leaves to an operator, and no more.
func (w *world) workAroundLastingFaults() {
	// There must be enough working machines for all partitions.
	if slices.ContainsFunc(w.groups, (*group).lacksRoom) {
		w.addMachine()
	}

	// A broken machine keeps its share without a check, or if most machines are broken.
	for _, g := range w.groups {
		members := g.stayingMembers()
		broken := filter(members, (*member).isBroken)
		if !g.hasOnlyMembers() || (w.options.Check && 2*len(broken) <= len(members)) {
			continue
		}

		for _, m := range broken {
			g.setControl(groups.Drain, m.process.name, "")
		}
	}
}

func (g *group) lacksRoom() bool {
	room := 0
	for _, m := range g.stayingMembers() {
		switch {
		case m.isBroken() || !m.listsAll():
		case m.options.Capacity == 0 || g.spec.Kind == kindJob:
			return false
		default:
			room += m.options.Capacity
		}
	}

	return g.spec.Kind != kindJob && room < len(g.partitions)
}

// snapshot reads the group. It returns nil if that has no records.
func (g *group) snapshot() *groups.Snapshot {
	var all []*groups.Snapshot
	g.w.operate(func(ctx context.Context) (err error) {
		all, err = admin.ListGroups(ctx, g.w.operator)
		return err
	})

	at := slices.IndexFunc(all, func(s *groups.Snapshot) bool { return s.Group == g.id })
	if at < 0 {
		return nil
	}

	return all[at]
}

// rewrite writes a checkpoint with --force, and reports whether that has succeeded.
func (p *partition) rewrite(since *groups.Snapshot, c tenure.Checkpoint, ops ...clientv3.Op) bool {
	w := p.group.w

	// The snapshot was read just now. The owner may go on until it learns of the change.
	p.takenAway.add(w.now()-10*time.Millisecond, w.requests())
	if p.owner != nil {
		p.owner.process.unaware.add(w.now(), aftermath)
	}

	ok := w.operate(func(ctx context.Context) error {
		options := &groups.RewriteOptions{TakeAway: true, Ops: ops}
		return w.operator.RewriteCheckpoints(ctx, since, []tenure.Checkpoint{c}, options)
	})
	if ok {
		p.takenAway.add(w.now(), 0)
		p.fence = max(p.fence, since.Revision+1)
		p.editedAt = since.Revision
		w.after(time.Second, func() { p.ownersNoticeForce(since.Revision) })
	}

	return ok
}

// request returns the request of an edit that is derived from a snapshot. The operator's name tells the rules which.
func (p *partition) request(since *groups.Snapshot) edit.Request {
	return edit.NewRequest(p.id, fmt.Sprint(operatorID, "@", since.Revision))
}

// printPlan is the time between a command's read and its write.
func (w *world) printPlan(s step) { w.sleep(time.Duration(s.N) * 50 * time.Millisecond) }

// resetTo is "tenure checkpoint reset --force". It returns the checkpoint that it has written.
func (p *partition) resetTo(to tenure.Position, reapply bool) (_ tenure.Checkpoint, ok bool) {
	since := p.group.snapshot()
	if since == nil {
		return tenure.Checkpoint{}, false
	}

	c, err := edit.Reset(since, edit.NewRequest(p.id, operatorID), to, reapply)
	return c, err == nil && p.rewrite(since, c)
}

func (w *world) reset(s step) {
	switch p := w.partitionOf(s); {
	case p.log != nil:
		p.log.resetByHand(s)
	case p.part != nil && !p.group.spec.Program.hasLedger():
		// The command may wait for etcd, and takes effect at any time until it returns.
		p.part.retriedAt = never
		if _, ok := p.resetTo(tenure.Earliest(), false); ok {
			p.part.startOver()
		}

		p.part.retriedAt = w.now()
	}
}

// resetByHand resets a partition to some position. By mistake, that may first be an offset, which the stream lacks.
func (l *eventLog) resetByHand(s step) {
	w := l.p.group.w
	to := l.positionBefore(len(l.events) * s.N / 6)

	switch in := l.program(); {
	case s.How != "offset" || in.hasLedger():
		l.resetTo(to, s.How == "reapply")

	case in.Hub:
		l.resetTo(tenure.AtOffset(strconv.FormatInt(to.SequenceNumber(), 10)), false)

	default:
		l.isMisplaced++
		defer func() { l.isMisplaced-- }()

		l.p.resetTo(tenure.AtOffset("42"), false)
		w.sleep(min(s.For.get(), 12*time.Second))
		w.insist(func() bool { return l.resetTo(tenure.Earliest(), false) })
	}
}

func (l *eventLog) resetTo(to tenure.Position, reapply bool) bool {
	c, ok := l.p.resetTo(to, reapply)
	if ok {
		l.wasReset(c)
	}

	return ok
}

// retry is "tenure partition retry".
func (w *world) retry(s step) {
	p := w.partitionOf(s)
	since := p.group.snapshot()

	switch {
	case since == nil:
	case p.log != nil:
		w.printPlan(s)

		// The operator adds --allow-skips where the command advises it.
		allowSkips := 0
		if since.Failures[p.id].IsAtSkipLimit() {
			allowSkips = 3
		}

		c, isEdited := edit.Retry(since, p.request(since), allowSkips)
		p.log.allowedSkips = max(p.log.allowedSkips, c.State.SkipLimit)

		if isEdited && p.rewrite(since, c) {
			p.log.endDelays()
		}

	case p.part != nil:
		p.part.retriedAt = w.now()
		p.part.due = 0
		p.takenAway.add(w.now(), w.requests())
		w.operate(func(ctx context.Context) error {
			err := w.operator.RetryParts(ctx, since, []string{p.id})
			_, ending := admin.EndDelay(ctx, w.operator, since, p.id)

			return errors.Join(err, ending)
		})
	}
}

// skipByHand is "tenure event skip --force", for the event that the partition reports as failing. If it names
// none, the operator finds the culprit in the program's own log.
func (l *eventLog) skipByHand(s step) {
	p, w := l.p, l.world()
	since := p.group.snapshot()
	if since == nil {
		return
	}

	e := find(l.events, func(e *event) bool { return e.isOwed() && e.wasCalled && w.isActive(e.poison) })
	if named := since.Failures[p.id].SequenceNumber; named != nil {
		e = l.numbered(*named)
	}

	// After a truncation or a recreation, the number may be that of another event.
	isAmbiguous := func() bool { return l.isTruncated() || !l.isCurrent(since.Checkpoints.Get(p.id).Position) }
	if e == nil || isAmbiguous() {
		return
	}

	c, record, err := edit.Skip(since, p.request(since), e.number)
	if e.isOwed() && !l.covers(e) {
		l.commandsAreAccepted(err)
	}

	w.printPlan(s)
	if err == nil && !isAmbiguous() && p.rewrite(since, c, w.operator.PutSkipped(record)) {
		l.wasSkippedByHand(e)
	}
}

// attend does what a consumer's pause asks for, and resumes the partition.
func (l *eventLog) attend() {
	p, w := l.p, l.p.group.w
	if l.isAttended {
		return
	}

	l.isAttended = true
	w.after(time.Second+w.upTo(10*time.Second), func() {
		// An impatient operator only resumes the partition. For a truncation, the documentation warns against that.
		isImpatient := !l.isTruncated() && w.random.IntN(3) == 0
		if !isImpatient {
			w.insist(l.repair)
		}

		l.isAttended = false
		p.group.removeControl(groups.Pause, p.id)
	})
}

// repair runs the command that the reason of a pause offers.
func (l *eventLog) repair() bool {
	w := l.world()

	switch {
	case !l.isCurrent(l.checkpoint.Position) && l.checkpoint.State.Reset && w.random.IntN(2) == 0:
		return l.resetTo(l.positionBefore(w.random.IntN(len(l.events)+1)).WithGeneration(l.generationName()), false)
	case !l.isCurrent(l.checkpoint.Position) && l.checkpoint.State.Reset:
		return l.resetTo(tenure.Earliest(), false)
	case l.isTruncated():
		return l.truncateByHand()
	}

	// The stream has broken the order only once.
	return true
}

// truncateByHand is "tenure checkpoint truncate", which waits until the owner has drained. If there is no checkpoint to
// truncate, it has all events applied again.
func (l *eventLog) truncateByHand() bool {
	p := l.p
	since := p.group.snapshot()
	if since == nil || (since.Ownerships.Get(p.id).OwnerID != "" && p.isPaused()) {
		return false
	}

	last := l.survivor
	c, err := edit.Truncate(since, p.request(since), last)
	if !l.isTruncated() || errors.Is(err, edit.ErrNoSequenceNumber) || !l.isCurrent(c.Position) {
		return l.resetTo(tenure.Earliest(), true)
	}

	l.commandsAreAccepted(err)

	if !p.rewrite(since, c) {
		return false
	}

	// The events with reused numbers are due again, and some may have expired by now.
	l.mayReportExpiry = l.mayReportExpiry || (l.expired > 0 && l.events[l.expired-1].number > last)

	l.wasTruncatedByHand(last)
	return true
}
