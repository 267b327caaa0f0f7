package planner

import (
	"maps"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// This file decides where partitions go after failures. It uses two facts, which the members state themselves: whether
// a member's calls succeed (groups.MemberRecord.Health), and on which members a partition has failed
// (groups.Controls.FailedOn).

// maxFailedMembers is the number of members on which a partition must fail before it is taken to be the cause.
const maxFailedMembers = 3

// prospect is how promising a member is for a partition that has failed. Lower is better.
type prospect int

const (
	healthyUntried prospect = iota // its calls succeed, and the partition has not failed on it
	healthyTried                   // its calls succeed, except for this partition
	untested                       // it has made no calls yet
	worthATry                      // the partition has not failed on it
	outage                         // a part has failed on it, but only with errors that use no attempts
	noBetter                       // a move to it would not help
	unable                         // it cannot get the partition
)

// candidate is what the planner knows about a member when it places partitions that have failed.
type candidate struct {
	health groups.Health

	// recovering means that its calls failed until recently.
	recovering bool

	// The partitions that are assigned to it.
	failing, working int
}

// recordHealth remembers the members whose calls fail, until they have been healthy for the recovery delay.
func (p *planner) recordHealth(now time.Time) {
	maps.DeleteFunc(p.unhealthyAt, func(id string, at time.Time) bool {
		_, present := p.view.Members[id]
		return !present || now.Sub(at) >= p.RecoveryDelay
	})

	hasFailedPartition := make(map[string]bool)
	for _, members := range p.view.Controls.FailedOn {
		for id := range members {
			hasFailedPartition[id] = true
		}
	}

	// Brief failures start the delay, but do not extend it. Otherwise a member that has a few every minute would never
	// take over from a broken one.
	for id, m := range p.view.Members {
		_, isRecovering := p.unhealthyAt[id]
		if m.Health.Fails() && (!isRecovering || hasFailedPartition[id]) {
			p.unhealthyAt[id] = now
		}
	}
}

// addFailures keeps further partitions away from failing members, and steers each partition that has failed to the
// members with the best prospect.
func (p *planner) addFailures(in *input, members roster) {
	for id, m := range members.present {
		in.Members[in.memberAt[id]].Failing = m.Health == groups.Failing
	}

	failing := in.failingPartitions(&p.view.Controls)
	if failing == nil {
		return
	}

	// Parts do not move for balance anyway.
	if !in.job {
		in.Failing = failing
	}

	s := steering{in: in, candidates: p.candidates(in, failing), barred: make(map[[2]int32]bool, len(in.Barred))}
	for _, pair := range in.Barred {
		s.barred[pair] = true
	}

	s.awaitsMember = len(members.absent) > 0
	for id, m := range p.view.Members {
		_, counts := members.present[id]
		s.awaitsMember = s.awaitsMember || (!counts && !m.Leaving)
	}

	for place, fails := range failing {
		if fails {
			s.steer(int32(place), p.view.Controls.FailedOn[in.Partitions[place]])
		}
	}
}

// failingPartitions reports for each partition whether it has failed. It returns nil if none has.
func (in *input) failingPartitions(c *groups.Controls) (failing []bool) {
	add := func(id string) {
		place, exists := slices.BinarySearch(in.Partitions, id)
		if !exists {
			return
		}

		if failing == nil {
			failing = make([]bool, len(in.Partitions))
		}

		failing[place] = true
	}

	for id := range c.FailedOn {
		add(id)
	}

	// If a broken process restarts, its records are gone, but the parts still have fewer attempts.
	for id, attempts := range c.Attempted {
		if attempts.Error != "" {
			add(id)
		}
	}

	return failing
}

// candidates describes the members, in the order of in.Members.
func (p *planner) candidates(in *input, failing []bool) []candidate {
	all := make([]candidate, len(in.Members))
	for i, m := range in.Members {
		_, wasUnhealthy := p.unhealthyAt[m.ID]
		all[i] = candidate{health: p.view.Members[m.ID].Health, recovering: wasUnhealthy}
	}

	for place, m := range in.Owner {
		if m == plan.None {
			continue
		}

		if failing[place] {
			all[m].failing++
		} else {
			all[m].working++
		}
	}

	return all
}

// steering adds the constraints for partitions that have failed to the input of a plan.
type steering struct {
	in         *input
	candidates []candidate
	barred     map[[2]int32]bool // the members that cannot claim a partition

	// awaitsMember means that a member is expected back, or has joined but gets nothing until the group is steady.
	awaitsMember bool
}

// steer rules out the members whose prospect for a partition is worse than another's. If the owner is among the best,
// the partition stays. So nothing moves while a database is down for all members.
func (s *steering) steer(place int32, failedOn map[string]groups.Control) {
	in := s.in
	prospects := make([]prospect, len(in.Members))
	for m := range in.Members {
		prospects[m] = s.prospectOf(place, int32(m), failedOn)
	}

	best := slices.Min(prospects)
	if in.job && s.awaitsMember {
		// Otherwise a broken process would use up the attempts in the meantime.
		best = min(best, healthyTried)
	}

	// A pin must not pull a partition back to the member that it has just left.
	if in.Pin != nil && in.Pin[place] != plan.None {
		pin := in.Pin[place]
		if _, hasFailed := failedOn[in.Members[pin].ID]; hasFailed && prospects[pin] != best {
			in.Pin[place] = plan.None
		}
	}

	// A partition stays on a new owner until it has failed there too.
	if owner := in.Owner[place]; owner != plan.None && prospects[owner] != unable {
		_, hasFailed := failedOn[in.Members[owner].ID]
		if !hasFailed || prospects[owner] == best {
			return
		}
	}

	for m, prospect := range prospects {
		pair := [2]int32{place, int32(m)}
		isPinned := in.Pin != nil && in.Pin[place] == pair[1]

		switch {
		case prospect == best, isPinned:
		case in.job:
			// A part has limited attempts, so it waits for a better member even if that one is busy.
			in.Barred = append(in.Barred, pair)
		default:
			in.Excluded = append(in.Excluded, pair)
		}
	}
}

// prospectOf returns the prospect of a member for a partition.
func (s *steering) prospectOf(place, m int32, failedOn map[string]groups.Control) prospect {
	in := s.in
	member := in.Members[m]
	c := s.candidates[m]

	keeps := in.Owner[place] == m && !member.Draining
	if s.barred[[2]int32{place, m}] || (!member.Accepts() && !keeps) {
		return unable
	}

	// When an outage ends, one member notices first. It must not get the partitions of all those that are still waiting
	// for their next retry. In a job, its capacity prevents that.
	isHealthy := c.health == groups.Healthy && (in.job || keeps || !c.recovering)

	failure, isTried := failedOn[member.ID]
	switch {
	case isTried && isHealthy:
		return healthyTried
	case isTried && in.job && failure.Transient:
		return outage
	case isTried:
		return noBetter
	case len(failedOn) >= maxFailedMembers:
		// The three members may all be broken, for example in a zone that cannot reach a database. A spare member has
		// not shown that it is any better, but a new process may include a fix.
		hasChance := isHealthy && (member.New || c.working > 0)
		if hasChance || (in.job && !c.health.Fails()) {
			return worthATry
		}

		return noBetter
	case isHealthy:
		return healthyUntried
	case c.health == groups.Untested:
		return untested
	case in.job, c.health == groups.Probing && c.failing == 0:
		// A member without events cannot find out that it has recovered. And in a job, a member may seem to fail only
		// because its other calls are long.
		return worthATry
	}

	return noBetter
}

// failedAmong returns [groups.Assignment].Failed for a member's partitions. It omits those that exceed
// maxHandoverBytes. They follow once the first ones work again.
func failedAmong(partitions []string, failedOn map[string]map[string]groups.Control) map[string]groups.FailedPartition {
	const overhead = 32 // bytes of JSON for each partition

	var all map[string]groups.FailedPartition
	size := 0
	for _, id := range partitions {
		if len(failedOn[id]) == 0 {
			continue
		}

		failed := groups.FailedPartition{On: slices.Sorted(maps.Keys(failedOn[id]))}
		size += len(id) + overhead
		for member, control := range failedOn[id] {
			failed.Seconds = max(failed.Seconds, control.Seconds)
			size += len(member)
		}

		if size > maxHandoverBytes {
			break
		}

		if all == nil {
			all = make(map[string]groups.FailedPartition)
		}

		all[id] = failed
	}

	return all
}

// addRoom raises the capacity of full members, so that they get more parts of a job while their failing parts wait for
// a retry. A member still never handles more parts at a time than its capacity, see package job.
func (in *input) addRoom(group *groups.Snapshot) {
	owned := make([]int, len(in.Members))
	failing := make([]int, len(in.Members))
	parked := make([]int, len(in.Members))
	for place, m := range in.Owner {
		if m == plan.None {
			continue
		}

		owned[m]++

		id := in.Partitions[place]
		_, fails := group.Controls.FailedOn[id][in.Members[m].ID]
		if group.Controls.Attempted[id].Parked {
			parked[m]++
		} else if fails {
			failing[m]++
		}
	}

	// A healthy member that has room is the better choice for the next part.
	hasRoom := false
	for i, m := range in.Members {
		isFull := m.Capacity > 0 && owned[i] >= m.Capacity
		if m.Accepts() && !isFull && !group.Members[m.ID].Health.Fails() {
			hasRoom = true
		}
	}

	for i := range in.Members {
		m := &in.Members[i]
		if m.Capacity == 0 {
			continue
		}

		// A parked part may wait for hours, and the member with room may be barred from the parts that are left.
		m.Capacity += parked[i]
		if !hasRoom {
			m.Capacity += failing[i]
		}

		// Parts do not move because another one works again.
		m.Capacity = max(m.Capacity, owned[i])
	}
}
