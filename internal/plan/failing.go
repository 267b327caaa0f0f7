package plan

import "slices"

// assignWithFailing plans the healthy partitions first, and then finds a place for the failing ones. So a failing
// partition never displaces a healthy one.
func assignWithFailing(in Input) []int32 {
	healthy := assignHealthy(in)
	a := newAssignment(in)
	for p, to := range a.to {
		switch {
		case to != open && to != restricted:
			// It is paused, or its owner is fixed.
		case !in.fails(p):
			a.bind(p, healthy[p])
		case to == open:
			// An open partition could move for balance. Restrict it, without excluding any member.
			a.count(p, -1)
			a.to[p] = restricted
			a.excluded[p] = nil
		}
	}

	// Only failing partitions are left. Each stays on its owner, unless it is pinned elsewhere or the owner is excluded.
	a.bindPins()
	a.retain(func(p int) bool { return a.to[p] == restricted && !slices.Contains(a.excluded[p], a.from[p]) })
	a.bindRestricted()

	// Some are open again, because all members with capacity are excluded from them. Moving those would not help.
	a.retain(func(p int) bool { return a.to[p] == open })
	a.share()
	a.fill()
	return a.to
}

// retain binds the partitions for which stays returns true to their current owners, within their capacity.
func (a *assignment) retain(stays func(p int) bool) {
	for p, from := range a.from {
		if from != None && a.seats[from].bound < a.seats[from].capacity && stays(p) {
			a.bind(p, from)
		}
	}
}

// assignHealthy returns a plan whose entries for failing partitions have no meaning.
//
// A partition that starts to fail leaves a gap on its owner, and healthy partitions must not move to close it. So they
// stay where they are if the failing ones could fill all gaps. Otherwise they are balanced without the failing ones.
func assignHealthy(in Input) []int32 {
	// Plan as if the failing partitions were unowned and could go to any member, so that they fill the gaps.
	without := in
	without.Owner = make([]int32, len(in.Partitions))
	without.Paused = make([]bool, len(in.Partitions))
	copy(without.Paused, in.Paused)
	for p := range in.Partitions {
		without.Owner[p] = in.indexOf(in.Owner, p)
		if in.fails(p) {
			without.Owner[p] = None
		}
	}

	without.Excluded = slices.DeleteFunc(slices.Clone(in.Excluded), func(pair [2]int32) bool {
		return in.fails(int(pair[0]))
	})

	without.Barred = slices.DeleteFunc(slices.Clone(in.Barred), func(pair [2]int32) bool {
		return in.fails(int(pair[0]))
	})

	filled := assignAll(without)

	// If a healthy partition moves even so, or a new member needs its share, plan again with the failing ones paused.
	// Otherwise the new member's share could consist of failing partitions, which do not actually move to it.
	changes := slices.ContainsFunc(in.Members, func(m Candidate) bool { return m.New && m.takes() })
	for p, to := range filled {
		if in.fails(p) {
			without.Paused[p] = true
		} else if to != without.Owner[p] {
			changes = true
		}
	}

	if !changes {
		return filled
	}

	return assignAll(without)
}

// placeLeftovers completes a plan that has avoided failing members, or has kept gaps for failing partitions. Any member
// with room now gets the partitions that would otherwise be unowned, or be on a member that is excluded from them.
func placeLeftovers(in Input, to []int32) []int32 {
	in.Members = slices.Clone(in.Members)
	for i := range in.Members {
		in.Members[i].Failing = false
	}

	in.Owner = to

	// Count the plan so far. Nothing is open, so a member holds exactly what is bound to it.
	a := newAssignment(in)
	isMovable := make([]bool, len(to))
	for p, m := range to {
		isMovable[p] = a.to[p] == open || a.to[p] == restricted
		a.bind(p, m)
	}

	for p, from := range to {
		isMisplaced := from == None || slices.Contains(a.excluded[p], from)
		if !isMovable[p] || !isMisplaced {
			continue
		}

		next := a.lowestWithRoom(a.excluded[p])
		if next == None && from == None {
			next = a.lowestWithRoom(a.barred[p])
		}

		if next == None {
			continue
		}

		if from != None {
			a.seats[from].bound--
			a.seats[from].held--
		}

		a.bind(p, next)
		to[p] = next
	}

	return to
}

func (in *Input) fails(p int) bool { return p >= 0 && p < len(in.Failing) && in.Failing[p] }
