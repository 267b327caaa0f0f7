package planner

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// state is everything that a plan depends on. It is valid for one round, because it shares the planner's maps.
type state struct {
	isJob bool             // the partitions are parts of a job
	group *groups.Snapshot // the members and the controls
	cause cause            // the first change since the last plan

	members   roster
	consumers map[string]consumer // the owners that are not members, by owner id

	partitions []string // those to plan for, in byte order
	digest     string   // of the group's whole list
	staying    []string // those that do not move for balance, see transition and spareRunning

	// The previous plan. previousOwners has the owner id for each partition, or "". It includes members that have left.
	assignments    map[string]groups.Assignment
	previousOwners []string

	// unstarted reports for each partition whether its owner in the previous plan has yet to claim it. It is nil unless
	// the plan may stop partitions, see unstarted.go.
	unstarted []bool

	// loads has the relative load of each partition, or is nil to balance by count.
	loads []int64

	// Balancing across streams, see streams.go.
	elsewhere map[string]int   // the partitions that each member's pod has in the siblings, by owner id
	ranks     map[string]int64 // who gets a partition on a tie, by owner id; nil for the order of the ids
	evensOut  bool             // partitions may move for the sake of the siblings
}

// consumer is an owner that is not a member, and thus does not follow the plan.
type consumer struct {
	// steals means that it is an Event Hubs SDK Processor: it and the members steal partitions from each other.
	steals bool

	owned []string
}

// read brings the planner's view up to date, and returns the state of the group, or nil if there is nothing to plan
// yet. due is when the next round is due if nothing changes.
func (p *planner) read(ctx context.Context, by trigger) (s *state, due time.Time, err error) {
	if err := p.updateAssignments(ctx); err != nil {
		return nil, due, err
	}

	changes, err := p.updateView(ctx, by)
	if err != nil {
		return nil, due, err
	}

	// The member leaves. Any other member of this version does the same once it is elected.
	if p.view.LaterFormat != nil {
		return nil, due, p.view.LaterFormat
	}

	now := time.Now()
	p.view.RepairLeases(ctx)
	p.recordCause(changes)
	p.recordJoinsAndLeaves(changes, now)
	p.recordFinished(changes)

	if listed, err := p.updatePartitions(ctx, changes); !listed || err != nil {
		return nil, now.Add(planEvery), err
	}

	// Other consumers do not follow the plan, so only their ownerships show what they have.
	var ownerships []tenure.Ownership
	if len(p.view.Controls.Consumers) > 0 {
		ownerships, err = p.config.Store.ListOwnership(ctx, p.config.Group)
		if err != nil && !errors.Is(err, tenure.ErrCorruptRecord) {
			return nil, due, err
		}
	}

	// If the previous planner stopped halfway through the first plan, only some members have assignments. They would
	// get all the remaining partitions, and lose most of them a moment later. So wait until the others count too.
	members, due := p.countMembers(now)
	hasUncountedMembers := len(members.present) < len(p.view.Members)
	isIncomplete := hasUncountedMembers && !p.hasPlanned && p.isPartial()
	if isIncomplete || len(members.present) == 0 {
		p.assignsAll = false
		return nil, due, nil
	}

	p.readSiblings(members, now)

	s = p.newState(members, ownerships)
	if !s.isJob {
		s.staying = p.transition.follow(s, p.config.SourceInterval, now)
	}

	return s, due, nil
}

// updateAssignments reads the assignments if that is due. The planner does not watch them. If another client deleted
// one and we never read them again, we would not know that it has to be rewritten.
func (p *planner) updateAssignments(ctx context.Context) (err error) {
	began := time.Now()
	if p.assignments != nil && began.Sub(p.assignmentsReadAt) < compareEvery {
		return nil
	}

	p.assignments, err = p.leadership.Assignments(ctx)
	p.assignmentsReadAt = began

	return err
}

// updateView brings the view up to date, and returns the changes.
//
// A read makes etcd scan every finished part of a job, so a round that a watch has started uses only its events. But a
// watch can lag or lose events without an error, so they never replace a read for longer than planEvery.
func (p *planner) updateView(ctx context.Context, by trigger) ([]groups.Change, error) {
	began := time.Now()
	if by == byWatch && began.Sub(p.viewReadAt) < planEvery {
		if changes, ok := p.view.CatchUp(); ok {
			p.viewIsRead = false
			return changes, nil
		}
	}

	changes, err := p.view.Read(ctx)
	if err != nil {
		return nil, err
	}

	p.viewReadAt = time.Now()
	p.viewIsRead = true
	p.readLatency = max(p.readLatency/2, p.viewReadAt.Sub(began))

	return changes, nil
}

// newState collects what the planner has read. ownerships is nil unless the group has other consumers.
func (p *planner) newState(members roster, ownerships []tenure.Ownership) *state {
	s := &state{
		isJob:       p.config.Finite,
		group:       p.view.Snapshot,
		cause:       p.cause,
		members:     members,
		consumers:   p.otherConsumers(members, ownerships),
		partitions:  p.activePartitions(members),
		digest:      p.digest,
		assignments: p.assignments,
		ranks:       p.shuffledRanks(),
	}

	if s.isJob {
		s.partitions = s.nextParts()
	}

	// Other consumers have no tallies to compare with.
	if len(s.consumers) == 0 {
		s.elsewhere = p.siblings.elsewhere
	}

	// The plan uses the loads of the previous one, so that a change of planner moves nothing.
	s.previousOwners, s.loads = s.previousPlan()
	if !p.balancesByLoad(s) {
		s.loads = nil
	}

	return s
}

// activePartitions returns the partitions to plan for. It excludes finished partitions, and those that the stream no
// longer has.
func (p *planner) activePartitions(members roster) []string {
	lacked := groups.LackedByAll(members.present)
	if len(lacked) == 0 {
		return p.unfinished
	}

	return slices.DeleteFunc(slices.Clone(p.unfinished), func(id string) bool {
		_, isLacked := slices.BinarySearch(lacked, id)
		return isLacked
	})
}

// otherConsumers returns the owners that are neither members nor expected back as members, by owner id.
func (p *planner) otherConsumers(members roster, ownerships []tenure.Ownership) map[string]consumer {
	consumers := make(map[string]consumer)
	for _, o := range ownerships {
		_, isMember := p.view.Members[o.OwnerID]
		isExpectedBack := members.absent[o.OwnerID] || p.view.Graces[o.OwnerID]
		if o.OwnerID == "" || isMember || isExpectedBack {
			continue
		}

		// The parts of a job never move for balance, so none is stolen either.
		consumers[o.OwnerID] = consumer{
			steals: o.Processor && !p.config.Finite,
			owned:  append(consumers[o.OwnerID].owned, o.PartitionID),
		}
	}

	return consumers
}

// previousPlan returns who has each partition now, and the loads that were used for that. loads is nil if there were
// none, and a partition whose load is 0 counts as average.
func (s *state) previousPlan() (owners []string, loads []int64) {
	owners = make([]string, len(s.partitions))

	// If a planner has written only part of its plan, two assignments can list the same partition. The last one here
	// wins, which is a present member's if there is one.
	ids := slices.SortedFunc(maps.Keys(s.assignments), func(a, b string) int {
		return cmp.Or(cmp.Compare(s.members.standing(a), s.members.standing(b)), cmp.Compare(a, b))
	})

	for _, ownerID := range ids {
		a := s.assignments[ownerID]
		if len(a.Loads) > 0 && loads == nil {
			loads = make([]int64, len(s.partitions))
		}

		for i, id := range a.Partitions {
			partition, isActive := slices.BinarySearch(s.partitions, id)
			if !isActive {
				continue
			}

			owners[partition] = ownerID
			if i < len(a.Loads) {
				loads[partition] = a.Loads[i]
			}
		}
	}

	// What other consumers own overrules the plan: they may have claimed a partition that is assigned to a member.
	for ownerID, c := range s.consumers {
		for _, id := range c.owned {
			if partition, isActive := slices.BinarySearch(s.partitions, id); isActive {
				owners[partition] = ownerID
			}
		}
	}

	return owners, loads
}
