package checker

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// The names of the checks. Each states an invariant.
const (
	Gapless      = "etcd's history is complete"                                  // a condition for the others
	OneOwner     = "a partition has at most one owner, on a lease"               // G1
	NoOverlap    = "handlers of a partition do not overlap"                      // G2
	Trusted      = "no event begins without trust"                               // G2
	TrustEnds    = "trust ends before another member owns the partition"         // G2
	Fenced       = "only the owner writes checkpoints"                           // G3
	Forward      = "checkpoints do not go back"                                  // G3
	Covered      = "a checkpoint covers only events that its writer has handled" // G3
	Acknowledged = "acknowledged checkpoints are in etcd"                        // G4
	Continued    = "an owner starts at the checkpoint"                           // G5
	InOrder      = "a handler handles events in order"                           // G5
	PlannedMoves = "a planned move repeats no event"                             // G5
	Drained      = "handlers that do not drain are canceled in time"             // balancer rule 4
	NothingLost  = "every event is handled"                                      // G5
	Handled      = "every partition is handled"                                  // G6
	Recovered    = "all partitions have an owner soon after the last fault"      // G6
	Idle         = "an idle group causes no load on etcd"                        // balancer rule 2
	Leaks        = "memory and goroutines return to their initial level"
	Linear       = "claims, checkpoints and reads are linearizable" // callers
	LateCopy     = "no delayed copy of a checkpoint is applied"     // callers
	Unclaimed    = "no ownership appears without a claim"           // callers
)

// partition is the part of a run about one partition.
type partition struct {
	id          string
	changes     []Change
	checkpoints []checkpointWrite
	tenures     []*Tenure
	run         *Recording
	violations  Violations
}

// checkpointWrite is a checkpoint in etcd's history.
type checkpointWrite struct {
	Change

	owner string // of the partition at that revision; "" if it was unowned
	fence int64  // revision of the ownership
	first bool   // It is the first one under this fence.
}

func (p *partition) foundf(check, format string, args ...any) {
	p.violations = append(p.violations, Violation{check, "partition " + p.id + ": " + fmt.Sprintf(format, args...)})
}

// Check checks a run of members whose handlers respect their contexts. At the end of the run, all handled events must
// be checkpointed.
func Check(run Recording) (Stats, Violations) {
	var total Stats
	var all Violations
	for _, gap := range run.Gaps {
		all = append(all, Violation{Gapless, gap})
	}
	changes := make(map[string][]Change)
	for _, c := range run.Changes {
		changes[c.Partition] = append(changes[c.Partition], c)
	}
	tenures := TenuresOf(run.Reports)
	for _, id := range run.Partitions {
		p := &partition{id: id, changes: changes[id], tenures: tenures[id], run: &run}
		p.checkOwners()
		p.checkHandlers()
		p.checkTrust()
		p.checkFences()
		p.checkMoves()
		total.Add(p.checkEvents())
		total.Tenures += len(p.tenures)
		all = append(all, p.violations...)
	}
	if run.Drain > 0 {
		all = append(all, checkDrains(run)...)
	}
	transactions, violations := checkTransactions(run)
	total.Transactions = transactions
	all = append(all, violations...)
	stats, violations := checkAcknowledged(run)
	total.Add(stats)
	return total, append(all, violations...)
}

// checkOwners checks that no member claims a partition that another member owns, and records the owner at each
// checkpoint.
func (p *partition) checkOwners() {
	var owner Change
	unowned, first := true, false
	for _, c := range p.changes {
		switch c.Kind {
		case Ownership:
			if !c.Deleted && !unowned && owner.OwnerID != "" && owner.OwnerID != c.OwnerID {
				p.foundf(OneOwner, "%s claimed it at revision %d while %s owned it", c.OwnerID, c.Revision, owner.OwnerID)
			}
			if !c.Deleted && !c.Leased {
				p.foundf(OneOwner, "%s's ownership at revision %d has no lease", c.OwnerID, c.Revision)
			}
			owner, unowned, first = c, c.Deleted, true
		case Checkpoint:
			if c.Deleted {
				p.foundf(Forward, "its checkpoint was deleted at revision %d", c.Revision)
				continue
			}
			w := checkpointWrite{Change: c, first: first}
			if !unowned {
				w.owner, w.fence = owner.OwnerID, owner.Revision
			}
			p.checkpoints, first = append(p.checkpoints, w), false
		}
	}
}

// checkHandlers checks that no tenure begins before the earlier ones have ended, and that no event begins without
// trust.
func (p *partition) checkHandlers() {
	for _, overlap := range Overlaps(p.tenures) {
		if !p.wasRevoked(overlap) && !p.wasExposed(overlap) {
			p.foundf(NoOverlap, "%v", overlap)
		}
	}
	for _, t := range p.tenures {
		if late := t.Untrusted(); len(late) > 0 {
			p.foundf(Trusted, "%d events; the first is %d at %v, %v after trust ended, by %v", len(late),
				late[0].Sequence, late[0].Began, late[0].Began-late[0].Trusted, t)
		}
	}
}

// checkTrust checks that a member that did not release a partition stopped trusting its lease before another member
// owned the partition, even if it handled no event then.
func (p *partition) checkTrust() {
	for _, t := range p.tenures {
		next := slices.IndexFunc(p.changes, func(c Change) bool {
			return c.Kind == Ownership && c.Revision > t.Fence && !c.Deleted
		})
		if t.Released != nil || p.run.Left[t.Member] || next < 0 || p.releasedWithCheckpoint(t) {
			continue
		}
		another := p.changes[next]
		if t.Drained != nil && t.Drained.At <= another.Received {
			continue // It released the partition without a checkpoint, and got no response.
		}
		claimed := Overlap{t, &Tenure{Begin: another.Received, Fence: another.Revision}}
		if another.OwnerID == t.Member || p.wasRevoked(claimed) || p.follows(claimed, p.run.LeaderResumed) {
			continue
		}
		for _, r := range t.Events {
			killed := slices.ContainsFunc(p.run.Killed[t.Member], func(at Interval) bool {
				return r.At <= at.To && at.From < another.Received
			})
			if r.At < another.Received && r.Trusted > another.Received && !killed {
				p.foundf(TrustEnds, "%v trusted its lease until %v, but %s owned the partition at revision %d, received at %v",
					t, r.Trusted, another.OwnerID, another.Revision, another.Received)
				break
			}
		}
	}
}

// releasedWithCheckpoint reports whether a tenure ended with a transaction that wrote its last checkpoint and released
// the partition. The member may not have received the response.
func (p *partition) releasedWithCheckpoint(t *Tenure) bool {
	end := slices.IndexFunc(p.changes, func(c Change) bool { return c.Kind == Ownership && c.Revision > t.Fence })
	if end < 1 || !p.changes[end].Deleted {
		return false
	}
	last := p.changes[end-1]
	return last.Kind == Checkpoint && last.Revision == p.changes[end].Revision && last.OwnerID == t.Member
}

// Overlap is a pair of tenures of which the second began before the first had ended.
type Overlap struct{ Earlier, Later *Tenure }

func (o Overlap) String() string { return fmt.Sprintf("%v, and %v", o.Earlier, o.Later) }

// Overlaps returns the overlaps between a partition's tenures.
func Overlaps(tenures []*Tenure) (found []Overlap) {
	for i, t := range tenures {
		for _, earlier := range tenures[:i] {
			if t.Begin < earlier.End {
				found = append(found, Overlap{earlier, t})
			}
		}
	}
	return found
}

// byFence returns the tenure that has lost the partition, and the one that has won it. The loser may have begun its
// first event after the winner did.
func (o Overlap) byFence() (loser, winner *Tenure) {
	if o.Later.Fence < o.Earlier.Fence {
		return o.Later, o.Earlier
	}

	return o.Earlier, o.Later
}

// follows reports whether the second of two owners began so soon after a revocation that the first may not have
// noticed.
func (p *partition) follows(o Overlap, revocations []Interval) bool {
	_, winner := o.byFence()

	return slices.ContainsFunc(revocations, func(at Interval) bool {
		return at.From <= winner.Begin && winner.Begin-p.run.TTL <= at.To
	})
}

// wasRevoked reports whether another client had just revoked the lease of the first of two owners.
func (p *partition) wasRevoked(o Overlap) bool {
	loser, _ := o.byFence()
	return p.follows(o, p.run.Revoked[loser.Member])
}

// wasExposed reports whether a former leader may have revoked the lease of the first of two owners while that had no
// holdover.
func (p *partition) wasExposed(o Overlap) bool {
	loser, _ := o.byFence()
	end := slices.IndexFunc(p.changes, func(c Change) bool { return c.Kind == Ownership && c.Revision > loser.Fence })

	return end >= 0 && p.follows(o, p.run.LeaderResumed) && !p.hasHoldover(loser.Member, p.changes[end].Revision)
}

// hasHoldover reports whether a member has a holdover after a revision.
func (p *partition) hasHoldover(member string, revision int64) bool {
	holdovers := make(map[string]bool)
	for _, c := range p.run.Changes {
		// An anchor's name has no dot.
		if c.Kind == Holdover && c.Revision <= revision && strings.Contains(c.Partition, ".") {
			holdovers[c.Partition] = !c.Deleted && c.OwnerID == member
		}
	}

	return slices.Contains(slices.Collect(maps.Values(holdovers)), true)
}

// Untrusted returns the events that began after trust had ended.
func (t Tenure) Untrusted() (found []member.Report) {
	for _, r := range t.Events {
		if r.Began > r.Trusted {
			found = append(found, r)
		}
	}
	return found
}

// checkFences checks that checkpoints never go back, and that each was written by the partition's owner and covers only
// events that it had handled under its fence. The last checkpoint may be written again with the release.
func (p *partition) checkFences() {
	last := int64(-1)
	for _, w := range p.checkpoints {
		if w.SequenceNumber < last {
			p.foundf(Forward, "from %d to %d at revision %d, by %s", last, w.SequenceNumber, w.Revision, w.OwnerID)
		}
		last = w.SequenceNumber
		if w.owner != w.OwnerID {
			p.foundf(Fenced, "%q wrote %d at revision %d, when %q was the owner",
				w.OwnerID, w.SequenceNumber, w.Revision, w.owner)
			continue
		}
		if !slices.ContainsFunc(p.tenures, func(t *Tenure) bool {
			return t.Member == w.owner && t.Fence == w.fence &&
				t.Events[0].Sequence <= w.SequenceNumber && w.SequenceNumber <= t.last()
		}) {
			p.foundf(Covered, "%q wrote %d at revision %d under fence %d, but had not handled it",
				w.owner, w.SequenceNumber, w.Revision, w.fence)
		}
	}
}

// checkMoves checks that the position of a handler that drained is written with the release, so that the next owner
// repeats nothing.
func (p *partition) checkMoves() {
	for i, t := range p.tenures {
		if t.Finished == nil || t.Released == nil || t.Released.Outcome != "" ||
			slices.ContainsFunc(p.run.NoSpace, func(i Interval) bool {
				return t.Finished.At <= i.To && i.From <= t.Released.At
			}) {
			continue
		}
		next := t.Finished.Sequence + 1
		for _, later := range p.tenures[i+1:] {
			if later.Fence < t.Fence {
				continue // an earlier owner that was slow; see NoOverlap
			}
			if first := later.Events[0].Sequence; first < next {
				p.foundf(PlannedMoves, "%v had handled events up to %d, but %v began with %d", t, next-1, later, first)
			}
			break
		}
	}
}

// checkEvents checks that each tenure starts at the checkpoint that its claim found and handles events in order, and
// that no event is missing.
func (p *partition) checkEvents() Stats {
	stats := Stats{Checkpoints: len(p.checkpoints)}
	handled := make(map[int64]bool)
	for _, t := range p.tenures {
		next := p.startOf(t)
		if first := t.Events[0].Sequence; first != next {
			p.foundf(Continued, "%v began with %d instead of %d", t, first, next)
			next = first
		}
		for _, event := range t.Events {
			if event.Sequence != next {
				p.foundf(InOrder, "%v handled %d instead of %d", t, event.Sequence, next)
			}
			next = event.Sequence + 1
			if handled[event.Sequence] {
				stats.Repeated++
			}
			handled[event.Sequence] = true
		}
	}
	for sequence := range int64(len(handled)) {
		if !handled[sequence] {
			p.foundf(NothingLost, "event %d was not handled", sequence)
			break
		}
	}
	stats.Events = int64(len(handled))
	if stats.Events == 0 {
		p.foundf(Handled, "no event was handled")
		return stats
	}
	last := int64(-1)
	if n := len(p.checkpoints); n > 0 {
		last = p.checkpoints[n-1].SequenceNumber
	}
	if last >= stats.Events {
		p.foundf(NothingLost, "its last checkpoint is %d, but only %d events were handled", last, stats.Events)
	}
	stats.NotCheckpointed = stats.Events - 1 - last
	return stats
}

// startOf returns the first event that a tenure must handle: the one after the checkpoint at the time of its claim.
func (p *partition) startOf(t *Tenure) int64 {
	next := int64(0)
	for _, w := range p.checkpoints {
		if w.Revision < t.Fence {
			next = w.SequenceNumber + 1
		}
	}
	return next
}
