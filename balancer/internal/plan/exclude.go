package plan

import (
	"cmp"
	"maps"
	"slices"
)

// findRestricted changes open partitions to restricted if members are excluded or barred from them.
func (a *assignment) findRestricted() {
	a.barred = a.byOpenPartition(a.Barred)
	a.excluded = a.byOpenPartition(slices.Concat(a.Excluded, a.Barred))

	for p := range a.excluded {
		a.to[p] = restricted

		// All the rules that keep a partition on its owner must ignore an owner that is barred from it.
		if slices.Contains(a.barred[p], a.from[p]) {
			a.from[p] = None
		}
	}
}

// byOpenPartition returns the members of the pairs, by partition. It omits partitions whose owner is decided.
func (a *assignment) byOpenPartition(pairs [][2]int32) map[int][]int32 {
	members := make(map[int][]int32)
	for _, pair := range pairs {
		p := int(pair[0])
		m := pair[1]

		isPartition := p >= 0 && p < len(a.to)
		isMember := m >= 0 && int(m) < len(a.seats)
		if !isPartition || !isMember {
			continue
		}

		if a.to[p] == open && !slices.Contains(members[p], m) {
			members[p] = append(members[p], m)
		}
	}

	return members
}

// isExcluded reports whether a member must not own a restricted partition, because another member can.
func (a *assignment) isExcluded(p int, m int32) bool {
	if slices.Contains(a.barred[p], m) {
		return true
	}

	others := a.takers
	for _, excluded := range a.excluded[p] {
		if a.seats[excluded].takes() {
			others--
		}
	}

	return others > 0 && slices.Contains(a.excluded[p], m)
}

// bindRestricted assigns the restricted partitions, before the open ones, which can go to any member. Partitions with
// the fewest choices come first. Each stays on its owner or goes to the member with the lowest load. If all members are
// excluded from a partition, it becomes open, unless some are barred from it.
func (a *assignment) bindRestricted() {
	// Those that were pinned are already bound.
	left := slices.DeleteFunc(slices.Collect(maps.Keys(a.excluded)), func(p int) bool {
		return a.to[p] != restricted
	})

	// An unowned partition with bars must not take the seat of one that is running. placeStranded makes room, if it can.
	rank := func(p int) int {
		if len(a.barred[p]) > 0 && a.from[p] == None {
			return 1
		}

		return 0
	}

	slices.SortFunc(left, func(p, q int) int {
		return cmp.Or(rank(p)-rank(q), cmp.Compare(len(a.excluded[q]), len(a.excluded[p])), cmp.Compare(p, q))
	})

	for i, p := range left {
		to := a.from[p]
		stays := to != None && a.seats[to].bound < a.seats[to].capacity

		// A partition leaves an owner that is excluded from it. But if that owner is cordoned, no other partition can use
		// the seat that it frees. If the other members lack room for all that remain, one would end up unowned.
		if stays && slices.Contains(a.excluded[p], to) {
			remaining := a.open + len(left) - i
			stays = !a.seats[to].takes() && a.room() < remaining
		}

		if !stays {
			to = a.lowestWithRoom(a.excluded[p])
		}

		switch {
		case to != None:
			a.bind(p, to)
		case len(a.barred[p]) > 0:
			a.bind(p, a.anyNotBarred(p))
		default:
			a.to[p] = open
			a.count(p, 1)
		}
	}
}

// anyNotBarred returns the member for a partition if exclusions cannot be honored, or None.
func (a *assignment) anyNotBarred(p int) int32 {
	if from := a.from[p]; from != None && a.seats[from].bound < a.seats[from].capacity {
		return from
	}

	return a.lowestWithRoom(a.barred[p])
}

// lowestWithRoom returns the member with the lowest load that can get another partition, or None.
func (a *assignment) lowestWithRoom(except []int32) int32 {
	return a.lowest(func(s *seats) (int, bool) { return s.held, s.takes() && s.bound < s.capacity }, except)
}

// room returns how many additional partitions the members can get.
func (a *assignment) room() int {
	room := 0
	for i := range a.seats {
		if s := &a.seats[i]; s.takes() {
			room += s.capacity - s.bound
		}
	}

	return room
}
