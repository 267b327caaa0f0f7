package planner

import (
	"time"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// In a rollout, a new member joins, an old one leaves, and so on. If each newcomer got its share immediately,
// partitions would move to members that are about to leave, and then again. So once a member has been replaced, the
// youngest newcomer is a standby: it gets nothing until the next member leaves, and then takes over its partitions.
// The first newcomer does not wait. A member without partitions reports ready, so a broken program would not halt its
// rollout.
//
// The planner recognizes a rollout by the order of joins and leaves, see [plan.IsStandby]. It dates them by their
// revisions, because the timestamps in member records come from other machines' clocks.

// turnover is the planner's history of joins and leaves.
type turnover struct {
	current groups.Turnover
	stored  groups.Turnover // what etcd has, for the next planner

	ownJoin int64           // the revision at which the planner's member joined
	joins   map[string]join // of the members that are not leaving, by owner id
}

// join identifies the process behind a member, and when it joined.
type join struct {
	instance string
	revision int64
}

// recordTurnover records the joins and leaves among the changes.
func (p *planner) recordTurnover(changes []groups.Change) {
	var left []join
	mayBeCrashing := false
	for _, c := range changes {
		if c.Member == "" {
			continue
		}

		if c.Member == p.config.OwnerID && p.turnover.ownJoin == 0 {
			p.turnover.ownJoin = c.CreateRevision
		}

		m, present := p.view.Members[c.Member]
		before, known := p.turnover.joins[c.Member]
		switch {
		case !present || m.Leaving:
			delete(p.turnover.joins, c.Member)

			// A member with a grace keeps its partitions, so no standby is needed to take them over.
			if known && !p.view.Graces[c.Member] {
				left = append(left, before)
			}
		case !known:
			p.turnover.joins[c.Member] = join{instance: m.Instance, revision: c.CreateRevision}
		case m.Instance != before.instance:
			// A process has replaced the record of its dead predecessor. That does not change the CreateRevision.
			p.turnover.joins[c.Member] = join{instance: m.Instance, revision: p.view.Revision}
			mayBeCrashing = true
		}
	}

	// A member that leaves soon after it has joined may have crashed on its first partitions.
	for _, j := range left {
		mayBeCrashing = mayBeCrashing || !p.isEstablished(j)
	}

	switch {
	case mayBeCrashing:
		// A standby would report ready, and the rollout would stop another good process for it. So each process of the new
		// version must prove itself.
		p.turnover.current.Replaced = 0
	case len(left) > 0 && p.hasRecentJoin():
		p.turnover.current.Replaced = p.view.Revision
	}
}

// isEstablished reports whether a member has run long enough not to have crashed on its first partitions, according to
// this planner or an earlier one.
func (p *planner) isEstablished(j join) bool {
	return j.revision <= p.turnover.current.Established ||
		p.config.Records.Timeline.Age(j.revision) >= plan.EstablishedAfter(p.config.Records.Keeper.TTL())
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
	isDatable := revision > 0 && revision >= p.turnover.ownJoin
	return isDatable && p.config.Records.Timeline.Age(revision) < d
}

// isReplacing reports whether members are being replaced.
func (p *planner) isReplacing() bool {
	return p.isWithin(p.turnover.current.Replaced, plan.ReplacingFor)
}

// changedTurnover returns the turnover to write, or nil. Members become established while the group is at rest and must
// write nothing, so that change is written only together with assignments.
func (p *planner) changedTurnover(withAssignments bool) *groups.Turnover {
	t := &p.turnover
	isDue := withAssignments || t.current.Replaced != t.stored.Replaced
	if p.config.Finite || !isDue {
		return nil
	}

	for _, j := range t.joins {
		if j.revision > t.current.Established && p.isEstablished(j) {
			t.current.Established = j.revision
		}
	}

	if t.current == t.stored {
		return nil
	}

	return new(t.current)
}

// addStandby cordons the newcomer that waits for another member to leave, if there is one.
func (p *planner) addStandby(in *input, members roster) {
	if in.job || len(in.consumers) > 0 || !p.isReplacing() {
		return
	}

	newcomer, exists := p.youngestNewcomer(in, members)
	if exists && plan.IsStandby(in.Input, newcomer, p.countVacancies(in)) {
		standby := &in.Members[newcomer.Member]
		standby.Cordoned = true
		in.standby = standby.ID
	}
}

// youngestNewcomer returns the latest to join of the members that had no share in the previous plan.
func (p *planner) youngestNewcomer(in *input, members roster) (newcomer plan.Newcomer, exists bool) {
	joins := p.turnover.joins
	workingVersions := make(map[string]bool)

	var youngest string
	for id, m := range members.present {
		if m.Leaving {
			continue
		}

		if !in.Members[in.memberAt[id]].New {
			workingVersions[m.ProgramVersion] = true
		} else if joins[id].revision > joins[youngest].revision {
			youngest = id
		}
	}

	if youngest == "" {
		return plan.Newcomer{}, false
	}

	return plan.Newcomer{
		Member:         in.memberAt[youngest],
		Age:            p.config.Records.Timeline.Age(joins[youngest].revision),
		FirstOfVersion: !workingVersions[members.present[youngest].ProgramVersion],
	}, true
}

// countVacancies returns how many members had partitions in the previous plan, and have left or are draining.
func (p *planner) countVacancies(in *input) int {
	vacancies := 0
	for id, a := range p.assignments {
		member, takesPart := in.memberAt[id]
		isGoing := !takesPart || in.Members[member].Draining
		if isGoing && len(a.Partitions) > 0 {
			vacancies++
		}
	}

	return vacancies
}
