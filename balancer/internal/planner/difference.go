package planner

import (
	"reflect"
	"slices"

	"github.com/tenure-go/tenure/balancer/internal/plan"
	"github.com/tenure-go/tenure/internal/groups"
)

// difference returns the assignments that must change for the group to get the wanted one, by owner id. An assignment
// to delete is nil. Like want, it is a pure function.
func difference(s *state, w wanted) map[string]*groups.Assignment {
	assigned := make([][]int32, len(w.input.Members)) // the partitions of each member
	for partition, owner := range w.owners {
		if owner != plan.None {
			assigned[owner] = append(assigned[owner], int32(partition))
		}
	}

	changed := make(map[string]*groups.Assignment)
	for i, m := range w.input.Members {
		// The assignments of absent members stay as they are, and other consumers have none.
		if s.members.standing(m.ID) != standingPresent {
			continue
		}

		next := s.assignmentOf(assigned[i])
		_, next.Drained = s.group.Controls.Drained[m.ID]

		// A member of a job leaves only if the plan has seen its parts. In a stream, each change of the list would rewrite
		// all assignments for nothing.
		previous, wasPlanned := s.assignments[m.ID]
		if !s.isJob {
			previous.Digest = next.Digest
		}

		if wasPlanned && isSameAssignment(previous, next) {
			continue
		}

		next.Gains = s.gains(m.ID, assigned[i])
		next.Losses = s.losses(m.ID, w)
		changed[m.ID] = &next
	}

	// Delete the assignments of members that have left for good.
	for id := range s.assignments {
		if s.members.standing(id) == standingGone {
			changed[id] = nil
		}
	}

	return changed
}

// assignmentOf returns a member's assignment, without its gains and losses.
func (s *state) assignmentOf(partitions []int32) groups.Assignment {
	a := groups.Assignment{
		Partitions:    make([]string, len(partitions)),
		Digest:        s.digest,
		HasNonMembers: len(s.consumers) > 0,
		Finished:      s.isJob && len(s.partitions) == 0,
	}

	for i, partition := range partitions {
		a.Partitions[i] = s.partitions[partition]
		if s.loads != nil {
			a.Loads = append(a.Loads, s.loads[partition])
		}

		if s.isTaken(partition) {
			a.Taken = append(a.Taken, a.Partitions[i])
		}
	}

	return a
}

// isTaken reports whether a member that gets a partition steals it from an Event Hubs SDK Processor.
//
// A Processor never releases a partition for balance. If it has too few, it steals from an owner that has too many.
// Members follow the same rule. For example, if two owners of 7 partitions have 3 and 4, neither steals from the other.
func (s *state) isTaken(partition int32) bool { return s.consumers[s.previousOwners[partition]].steals }

// isSameAssignment reports whether a stored assignment equals a result of assignmentOf. Its gains and losses only
// describe how it came about. If they counted, each plan would be followed by another that erases them.
func isSameAssignment(stored, next groups.Assignment) bool {
	stored.Gains = nil
	stored.Losses = nil
	stored.Revision = 0

	return reflect.DeepEqual(next, stored)
}

// maxHandoverBytes limits the partition ids for which an assignment lists reasons, for gains and for losses. With more,
// the assignment could exceed etcd's limit for a request. Members work without them.
const maxHandoverBytes = 128 << 10

// handovers groups the partitions that move between the same owners for the same reason.
type handovers struct {
	all   []groups.Handover
	index map[handoverKey]int // in all
	count int                 // of partitions
	bytes int                 // of their ids
}

// handoverKey is a [groups.Handover] without its partitions.
type handoverKey struct {
	from, to, reason string
	awaitRelease     bool
}

func (h *handovers) add(id string, key handoverKey) {
	if h.index == nil {
		h.index = make(map[handoverKey]int)
	}

	i, known := h.index[key]
	if !known {
		i = len(h.all)
		h.index[key] = i
		h.all = append(h.all, groups.Handover{From: key.from, To: key.to, Reason: key.reason, AwaitRelease: key.awaitRelease})
	}

	h.all[i].Partitions = append(h.all[i].Partitions, id)
	h.count++
	h.bytes += len(id)
}

// gains returns the previous owners of the partitions that a member gains, with the reasons.
func (s *state) gains(ownerID string, partitions []int32) []groups.Handover {
	var gains handovers
	for _, partition := range partitions {
		id := s.partitions[partition]
		from := s.previousOwners[partition]
		if from == ownerID {
			continue
		}

		previous, isPresent := s.group.Members[from]

		var reason string
		switch {
		case isPresent:
			reason = "reassigned from " + from + ": " + s.reasonFor(id, from)
		case s.isTaken(partition):
			reason = "taken from " + from + ", which had more than its share"
		case from != "":
			reason = s.group.WhyGone(from)
		default:
			reason = "it was unowned"
		}

		// A member that leaves has begun to drain before this plan. If it is quick, the first claim wins, and a watch would
		// only add two round trips.
		awaitRelease := isPresent && !previous.Leaving
		gains.add(id, handoverKey{from: from, reason: reason, awaitRelease: awaitRelease})
	}

	switch {
	case len(gains.all) == 1 && gains.count == len(partitions):
		// A handover without partitions stands for all of them, so a first assignment need not list them twice.
		gains.all[0].Partitions = nil
	case gains.bytes > maxHandoverBytes:
		return []groups.Handover{{Reason: s.cause.text}}
	}

	return gains.all
}

// losses returns the next owners of the partitions that a member loses, with the reasons.
func (s *state) losses(ownerID string, w wanted) []groups.Handover {
	controls := &s.group.Controls

	var losses handovers
	for _, id := range s.assignments[ownerID].Partitions {
		partition, isActive := slices.BinarySearch(s.partitions, id)
		_, isFinished := controls.Finished[id]
		pause, isPaused := controls.Paused[id]

		var to, reason string
		switch {
		case isFinished:
			reason = "it is finished"
		case !isActive:
			reason = "no member lists it any more"
		case w.owners[partition] != plan.None:
			to = w.input.Members[w.owners[partition]].ID
			if to == ownerID {
				continue
			}

			reason = s.reasonFor(id, ownerID)
		case isPaused:
			reason = pause.PausedBy()
		default:
			reason = "no member accepts it"
		}

		losses.add(id, handoverKey{to: to, reason: reason})
	}

	if losses.bytes > maxHandoverBytes {
		return nil
	}

	return losses.all
}

// reasonFor returns why a partition moves away from a member that is present. It prefers the reason of a control, which
// is more helpful than the latest change of the group.
//
// It must not quote the error of a control or a check. That is confidential, but claims copy the reason from the
// assignment into the ownership, and anonymous clients can read both.
func (s *state) reasonFor(id, from string) string {
	controls := &s.group.Controls
	pin := controls.Pinned[id]

	// A control that does not exist is zero, and matches no case.
	candidates := []groups.Control{controls.Excluded[id][from], controls.Drained[from], pin}
	for _, c := range candidates {
		switch {
		case c == pin && pin.OwnerID == from:
			// A pin to this member does not explain a move away from it.
		case c.ByOperator() && c.Reason != "":
			return c.SetBy + " asked for it: " + c.Reason
		case c.ByOperator():
			return c.SetBy + " asked for it"
		case c.Reason != "":
			return c.Reason
		}
	}

	// In a common outage, the member fails its check too, but the partition moves for another reason.
	m := s.group.Members[from]
	if m.Health == groups.Failing && !m.Leaving && s.medianHealth() == groups.Healthy.Level() {
		return "the check of " + from + " fails"
	}

	return s.cause.text
}
