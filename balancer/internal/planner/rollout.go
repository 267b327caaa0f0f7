package planner

import (
	"time"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// The planner recognizes a rollout by the order of joins and leaves, see [plan.IsStandby]. It dates them by their
// revisions, because the timestamps in member records come from other machines' clocks.

// turnover is the planner's history of joins and leaves.
type turnover struct {
	groups.Turnover

	stored  groups.Turnover // in etcd
	ownJoin int64           // the revision at which the planner's member joined
	joins   map[string]join // of the members that are not leaving, by owner id
}

type join struct {
	instance string
	revision int64
}

// recordTurnover records the joins and leaves among the changes.
func (p *planner) recordTurnover(changes []groups.Change) {
	var left []join
	restarted := false
	for _, c := range changes {
		if c.Member == "" {
			continue
		}

		if c.Member == p.OwnerID && p.turnover.ownJoin == 0 {
			p.turnover.ownJoin = c.CreateRevision
		}

		m, present := p.view.Members[c.Member]
		before, known := p.turnover.joins[c.Member]
		switch {
		case !present || m.Leaving:
			delete(p.turnover.joins, c.Member)

			// Otherwise its partitions stay reserved.
			if known && !p.view.Graces[c.Member] {
				left = append(left, before)
			}
		case !known:
			p.turnover.joins[c.Member] = join{m.Instance, c.CreateRevision}
		case m.Instance != before.instance:
			// A process has replaced the record of its dead predecessor.
			p.turnover.joins[c.Member], restarted = join{m.Instance, p.view.Revision}, true
		}
	}

	for _, j := range left {
		restarted = restarted || !p.isEstablished(j)
	}

	switch {
	case restarted:
		// The new version may be crashing, so each of its processes must prove itself.
		p.turnover.Replaced = 0
	case len(left) > 0 && p.hasRecentJoin():
		p.turnover.Replaced = p.view.Revision
	}
}

func (p *planner) isEstablished(j join) bool {
	return j.revision <= p.turnover.Established ||
		p.Records.Timeline.Age(j.revision) >= plan.EstablishedAfter(p.Records.Keeper.TTL())
}

// hasRecentJoin reports whether a member has joined recently, and before the changes of this round.
func (p *planner) hasRecentJoin() bool {
	for id, j := range p.turnover.joins {
		if _, planned := p.assignments[id]; planned && p.isWithin(j.revision, plan.RecentFor) {
			return true
		}
	}

	return false
}

// isWithin reports whether a revision is known to be younger than d. The planner cannot date those from before its own
// member joined.
func (p *planner) isWithin(revision int64, d time.Duration) bool {
	return revision > 0 && revision >= p.turnover.ownJoin && p.Records.Timeline.Age(revision) < d
}

// isReplacing reports whether members are being replaced.
func (p *planner) isReplacing() bool { return p.isWithin(p.turnover.Replaced, plan.ReplacingFor) }

// changedTurnover returns the turnover to write, or nil. Members become established while the group is at rest and must
// write nothing, so that change is written only together with assignments.
func (p *planner) changedTurnover(withAssignments bool) *groups.Turnover {
	t := &p.turnover
	if p.Finite || !withAssignments && t.Replaced == t.stored.Replaced {
		return nil
	}

	for _, j := range t.joins {
		if j.revision > t.Established && p.isEstablished(j) {
			t.Established = j.revision
		}
	}

	if t.Turnover == t.stored {
		return nil
	}

	return new(t.Turnover)
}

// addStandby cordons the newcomer that waits for another member to leave, if there is one.
func (p *planner) addStandby(in *input, members roster) {
	if in.job || len(in.consumers) > 0 || !p.isReplacing() {
		return
	}

	youngest, working := "", make(map[string]bool) // by version
	for id, m := range members.present {
		switch {
		case m.Leaving:
		case !in.Members[in.memberAt[id]].New:
			working[m.ProgramVersion] = true
		case p.turnover.joins[id].revision > p.turnover.joins[youngest].revision:
			youngest = id
		}
	}

	if youngest == "" {
		return
	}

	vacancies := 0
	for id, a := range p.assignments {
		if m, counts := in.memberAt[id]; len(a.Partitions) > 0 && (!counts || in.Members[m].Draining) {
			vacancies++
		}
	}

	newcomer := plan.Newcomer{
		Member: in.memberAt[youngest], Age: p.Records.Timeline.Age(p.turnover.joins[youngest].revision),
		FirstOfVersion: !working[members.present[youngest].ProgramVersion],
	}

	if plan.IsStandby(in.Input, newcomer, vacancies) {
		in.standby = youngest
		in.Members[newcomer.Member].Cordoned = true
	}
}
