package planner

import (
	"maps"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/plan"
)

// This file decides where partitions go after failures. It uses two facts, which the members state themselves:
//
//   - A member states in its record that its calls fail, after three failures without a success in any partition
//     (groups.MemberRecord.Health).
//   - A member records that a partition has failed on it, after five failures without progress. Whichever member the
//     partition next works on deletes these records (groups.Controls.FailedOn).
//
// The first comes earlier. Otherwise, in an outage that affects all members, partitions would move to those that have
// not noticed it yet. For each partition that has failed, the planner ranks the members (prospectOf), and moves the
// partition if its owner is not among the best (steer).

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

// standing is what the planner knows about a member when it places partitions that have failed.
type standing struct {
	health     groups.Health
	recovering bool // its calls failed until recently

	// The numbers of partitions that are assigned to it.
	failing, working int
}

// recordHealth remembers the members whose calls fail, until they have been healthy for the recovery delay.
func (p *planner) recordHealth(now time.Time) {
	maps.DeleteFunc(p.unhealthyAt, func(id string, at time.Time) bool {
		_, present := p.view.Members[id]
		return !present || now.Sub(at) >= p.config.RecoveryDelay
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

// flagFailingMembers keeps further partitions away from the members that have stated that they want none.
func (in *input) flagFailingMembers(present map[string]groups.MemberRecord) {
	for id, m := range present {
		in.Members[in.memberAt[id]].Failing = m.Health == groups.Failing
	}
}

// steerFailingPartitions steers each partition that has failed to the members with the best prospect.
func (p *planner) steerFailingPartitions(in *input, members roster) {
	failing := in.failingPartitions(&p.view.Controls)
	if failing == nil {
		return
	}

	// Package plan moves no healthy partition to make up for a failing one. The parts of a job are pinned, and do not
	// need that.
	if !in.job {
		in.Failing = failing
	}

	s := steering{
		in:           in,
		standings:    p.standings(in, failing),
		barred:       make(map[[2]int32]bool, len(in.Barred)),
		awaitsMember: p.awaitsMember(members),
	}

	for _, pair := range in.Barred {
		s.barred[pair] = true
	}

	for partition, fails := range failing {
		if fails {
			s.steer(int32(partition), p.view.Controls.FailedOn[in.Partitions[partition]])
		}
	}
}

// awaitsMember reports whether a member is expected back, or has joined but gets nothing until the group is steady.
func (p *planner) awaitsMember(members roster) bool {
	for id, m := range p.view.Members {
		if _, counted := members.present[id]; !counted && !m.Leaving {
			return true
		}
	}

	return len(members.absent) > 0
}

// failingPartitions reports for each partition whether it has failed. It returns nil if none has.
func (in *input) failingPartitions(c *groups.Controls) (failing []bool) {
	add := func(id string) {
		partition, exists := slices.BinarySearch(in.Partitions, id)
		if !exists {
			return
		}

		if failing == nil {
			failing = make([]bool, len(in.Partitions))
		}

		failing[partition] = true
	}

	for id := range c.FailedOn {
		add(id)
	}

	// If a broken process restarts, its FailedOn records are deleted with its lease. But the parts have still used up
	// attempts, and must not spend the remaining ones on it.
	for id, attempts := range c.Attempted {
		if attempts.Error != "" {
			add(id)
		}
	}

	return failing
}

// standings describes the members, in the order of in.Members.
func (p *planner) standings(in *input, failing []bool) []standing {
	all := make([]standing, len(in.Members))
	for i, m := range in.Members {
		_, wasUnhealthy := p.unhealthyAt[m.ID]
		all[i] = standing{health: p.view.Members[m.ID].Health, recovering: wasUnhealthy}
	}

	for partition, m := range in.Owner {
		if m == plan.None {
			continue
		}

		if failing[partition] {
			all[m].failing++
		} else {
			all[m].working++
		}
	}

	return all
}

// steering adds the constraints for partitions that have failed to the input of a plan.
type steering struct {
	in           *input
	standings    []standing        // by member
	barred       map[[2]int32]bool // the pairs of a partition and a member that cannot claim it
	awaitsMember bool              // see planner.awaitsMember
}

// steer rules out the members whose prospect for a partition is worse than another's. If the owner is among the best,
// the partition stays. So nothing moves while a database is down for all members.
func (s *steering) steer(partition int32, failedOn map[string]groups.Control) {
	in := s.in
	prospects := make([]prospect, len(in.Members))
	for m := range in.Members {
		prospects[m] = s.prospectOf(partition, int32(m), failedOn)
	}

	// If the only healthy process of a job is restarting, a broken one would be the best, and would use up the part's
	// attempts in the meantime. So while a member is awaited, only a healthy one is good enough.
	best := slices.Min(prospects)
	if in.job && s.awaitsMember {
		best = min(best, healthyTried)
	}

	// A partition leaves a member only if it has failed there, and a better member exists. In particular, it stays on a
	// new owner until it has failed there too.
	shouldLeave := func(m int32) bool {
		_, hasFailed := failedOn[in.Members[m].ID]
		return hasFailed && prospects[m] != best
	}

	// Pins outrank exclusions, so a pin would pull the partition back to the member that it has just left.
	if pin := in.pinOf(partition); pin != plan.None && shouldLeave(pin) {
		in.Pin[partition] = plan.None
	}

	owner := in.Owner[partition]
	canStay := owner != plan.None && prospects[owner] != unable
	if canStay && !shouldLeave(owner) {
		return
	}

	for m, prospect := range prospects {
		if prospect == best || in.pinOf(partition) == int32(m) {
			continue
		}

		// A broken process fails its parts much faster than a healthy one completes them, so it always has room. A part
		// has limited attempts, so it waits for a better member even if that one is busy. Other partitions never wait.
		pair := [2]int32{partition, int32(m)}
		if in.job {
			in.Barred = append(in.Barred, pair)
		} else {
			in.Excluded = append(in.Excluded, pair)
		}
	}
}

// pinOf returns the member that a partition is pinned to, or [plan.None].
func (in *input) pinOf(partition int32) int32 {
	if in.Pin == nil {
		return plan.None
	}

	return in.Pin[partition]
}

// prospectOf returns the prospect of a member for a partition.
func (s *steering) prospectOf(partition, m int32, failedOn map[string]groups.Control) prospect {
	in := s.in
	member := in.Members[m]
	standing := s.standings[m]

	keeps := in.Owner[partition] == m && !member.Draining
	mayOwn := member.Accepts() || keeps
	if !mayOwn || s.barred[[2]int32{partition, m}] {
		return unable
	}

	// When an outage ends, one member notices first. It must not get the partitions of all those that are still waiting
	// for their next retry. In a job, its capacity prevents that.
	mayBeFirstToRecover := standing.recovering && !in.job && !keeps
	isHealthy := standing.health == groups.Healthy && !mayBeFirstToRecover

	// The partition has already failed on this member.
	if failure, isTried := failedOn[member.ID]; isTried {
		switch {
		case isHealthy:
			return healthyTried
		case in.job && failure.Transient:
			return outage
		default:
			return noBetter
		}
	}

	// The partition is probably the cause, and should not visit every member. But those that it has failed on may all be
	// broken, for example in a zone that cannot reach a database. So a member that handles other partitions gets a
	// chance, and so does a new process, which may include a fix. A spare member has not shown that it is any better.
	if len(failedOn) >= maxFailedMembers {
		hasChance := isHealthy && (member.New || standing.working > 0)
		if hasChance || (in.job && !standing.health.Fails()) {
			return worthATry
		}

		return noBetter
	}

	switch {
	case isHealthy:
		return healthyUntried
	case standing.health == groups.Untested:
		return untested
	case in.job:
		// The member may seem to fail only because its other calls are long.
		return worthATry
	case standing.health == groups.Probing && standing.failing == 0:
		// Without events to handle, the member cannot find out that it has recovered.
		return worthATry
	default:
		return noBetter
	}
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
	for partition, m := range in.Owner {
		if m == plan.None {
			continue
		}

		owned[m]++

		id := in.Partitions[partition]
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
		isHealthy := !group.Members[m.ID].Health.Fails()
		if m.Accepts() && isHealthy && !isFull {
			hasRoom = true
		}
	}

	for i := range in.Members {
		m := &in.Members[i]
		if m.Capacity == 0 {
			continue
		}

		// A parked part may wait for hours, so it is made up for even if another member has room: that member may be
		// barred from the parts that are left.
		m.Capacity += parked[i]
		if !hasRoom {
			m.Capacity += failing[i]
		}

		// When a failing part works again, the extra capacity goes away. That must not interrupt a part that has used it.
		m.Capacity = max(m.Capacity, owned[i])
	}
}
