package planner

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// transition follows a change of the stream's partitions, which the members notice one after the other.
//
// Suppose that 3 of 30 partitions are replaced. On the way, the group has 27 or 33, and some that only a few members
// list. If we balanced each of these states, other partitions would move back and forth. So during a transition, only
// the new partitions move for balance, and only until they are placed.
type transition struct {
	// The state of the previous round.
	digest     string
	members    map[string]groups.MemberRecord
	partitions []string

	joinedAt         time.Time // when a member last got its first assignment
	began, changedAt time.Time
	staying          []string // the partitions from before it began, in byte order; nil outside a transition
}

// joinTime is how long new members take, at most, to compare their first lists with each other.
const joinTime = 10 * time.Second

// follow accounts for a round's state, and returns the partitions that stay with their owners. A transition ends when
// the lists agree and have not changed for a moment, or after two intervals: one for the change to reach all sources,
// and one for the members to call them.
func (t *transition) follow(s *state, sourceInterval time.Duration, now time.Time) (staying []string) {
	hasChanged := s.digest != t.digest
	for id, m := range s.members.present {
		hasChanged = hasChanged || !slices.Equal(m.Lacks, t.members[id].Lacks)
		if _, wasPlanned := s.assignments[id]; !wasPlanned {
			t.joinedAt = now
		}
	}

	if hasChanged {
		t.changedAt = now
	}

	switch {
	case now.Sub(t.joinedAt) < min(sourceInterval, joinTime):
		// A new member must get its share. And lists that differ from the start are not about to agree.
		t.staying = nil
	case t.staying == nil && hasChanged:
		t.staying = t.partitions
		t.began = now
	case now.Sub(t.began) > 2*sourceInterval+planEvery, now.Sub(t.changedAt) > planEvery && s.members.listsAgree():
		t.staying = nil
	case t.staying != nil && hasChanged:
		t.staying = t.withPlaced()
	}

	t.digest = s.digest
	t.members = s.members.present
	t.partitions = s.partitions

	return t.staying
}

// withPlaced returns the staying partitions, and the new ones that no member lacked in the previous round. A departed
// partition visits each member, and the latest arrivals would otherwise make room for it at each step.
func (t *transition) withPlaced() []string {
	isLacked := make(map[string]bool)
	for _, m := range t.members {
		for _, id := range m.Lacks {
			isLacked[id] = true
		}
	}

	return slices.DeleteFunc(slices.Clone(t.partitions), func(id string) bool {
		if !isLacked[id] {
			return false
		}

		_, isStaying := slices.BinarySearch(t.staying, id)
		return !isStaying
	})
}

// listsAgree reports whether all members list the same partitions.
func (r roster) listsAgree() bool {
	dropped := groups.LackedByAll(r.present)
	for _, m := range r.present {
		if len(m.Lacks) != len(dropped) {
			return false
		}
	}

	return true
}
