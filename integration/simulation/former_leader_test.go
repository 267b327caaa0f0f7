package simulation

import (
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	// election is how long etcd may need to replace its leader.
	election = 2 * time.Second

	// secondWave is how long after its first revocations a former leader sends the others.
	secondWave = 7 * time.Second
)

// moveLeader freezes etcd's leader, which is replaced. The former one keeps responding to the renewals of some
// processes. When it resumes, it revokes leases that have expired by its clock.
func (w *world) moveLeader(s step) {
	var links []*etcdsim.Link
	for _, p := range w.liveProcesses() {
		if w.random.IntN(6) < s.N {
			links = append(links, p.link)
		}
	}

	frozeAt := w.now()

	w.disturbAll(election + s.For.get())
	w.elections.add(frozeAt, election)
	former := w.etcd.MoveLeader(s.For.get(), links...)
	w.sleep(election + s.For.get())

	// There is no second wave without a first. Unlike a real one, it includes the leases that have expired in between.
	if w.resumeLeader(former, frozeAt) {
		w.sleep(secondWave)
		w.resumeLeader(former, frozeAt)
	}
}

// resumeLeader makes a former leader revoke about half of the leases that it can, and reports whether there were any.
func (w *world) resumeLeader(former *etcdsim.FormerLeader, frozeAt time.Duration) (hasOverdue bool) {
	before := make(map[*group][]*mvccpb.KeyValue)
	for _, g := range w.groups {
		before[g], _ = w.etcd.List(g.prefix)
	}

	revoked := former.Resume(func(int64) bool {
		hasOverdue = true
		return w.random.IntN(2) == 0
	})

	if len(revoked) == 0 {
		return hasOverdue
	}

	// An owner may notice only when its trust ends, and others wait for its holdover for as long.
	w.tracef("the former leader revokes %x", revoked)
	w.disturbAll(w.leaseTTL())
	w.earlyRevocations.add(w.now(), 0)

	for _, g := range w.groups {
		for _, kv := range before[g] {
			if strings.HasPrefix(string(kv.Key), g.prefix+"ownership/") && slices.Contains(revoked, kv.Lease) {
				ownership, _, _ := record.DecodeOwnership(kv.Value)
				g.loseLeaseEarly(ownership.OwnerID, kv.Lease, former, frozeAt)
			}
		}
	}

	return true
}

// loseLeaseEarly records that a former leader has revoked the lease of an owner. That is no excuse for an overlap,
// unless a documented limit applies.
func (g *group) loseLeaseEarly(name string, lease int64, former *etcdsim.FormerLeader, frozeAt time.Duration) {
	w := g.w

	// The former leader can also revoke a holdover from an earlier election.
	holdovers, _ := w.etcd.List(g.prefix + "holdover/" + record.AnchorName(lease) + ".")
	hasHoldover := slices.ContainsFunc(holdovers, func(kv *mvccpb.KeyValue) bool { return !former.Knows(kv.Lease) })

	for _, p := range w.processes {
		// SDK Processors and callers of the store have a new owner ID in each process.
		if p.name != name && p.id != name {
			continue
		}

		// Only another fault can keep a member from putting its holdover in time.
		isHindered := p.faults.overlap(frozeAt, w.now()) || w.noSpace.overlap(frozeAt, w.now()) ||
			w.slowness.overlap(frozeAt, w.now()) || w.elections.overlap(frozeAt+election+tick, w.now())

		isExposed := w.excuses(limitOtherOwners, !g.hasOnlyMembers()) ||
			w.excuses(limitLateHoldover, !hasHoldover && isHindered)
		if isExposed {
			w.surprise(p.name, 0)
		}

		p.lostEarly.add(w.now(), w.leaseTTL())
	}
}

// isHeldOver reports whether the member may still trust a lease that a former leader has revoked. Another member can
// then own its partitions, but must not start a call.
func (m *member) isHeldOver() bool {
	p := m.process
	return p.lostEarly.overlap(p.w.now(), p.w.now())
}
