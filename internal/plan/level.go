package plan

import (
	"cmp"
	"slices"
)

// Members are compared by their load relative to their share. A member above overloaded gives up partitions until it is
// down to shedTarget. A member below underloaded, which has just joined or was cordoned, gets partitions until it
// reaches fillTarget. In between nothing moves, because loads fluctuate.
const (
	overloaded  = 1.125
	shedTarget  = 1.1
	underloaded = 0.25
	fillTarget  = 0.8
)

// maxLoad is the maximum load of a partition. The sum of 2^31 such loads does not overflow.
const maxLoad = 1<<31 - 1

// leveler assigns the open partitions by load. The load of a member is the sum of its partitions' loads divided by its
// weight.
type leveler struct {
	*assignment

	loads []int64   // by partition
	sums  []int64   // by member, the sum of its partitions' loads
	own   [][]int32 // by member, the partitions that may move, the busiest first
	order []int32   // members that may own partitions, by ascending load

	share    float64 // the load of each member in a perfect balance
	heaviest float64 // the highest weight of a member
}

// level leaves partitions on their members and assigns unowned partitions to the members with the lowest load, the
// busiest partition first. It then moves as few partitions as possible.
func (a *assignment) level() {
	l := leveler{
		assignment: a, loads: make([]int64, len(a.to)), sums: make([]int64, len(a.seats)), own: make([][]int32, len(a.seats)),
	}

	byLoad := make([]int32, len(a.to))
	for p := range a.to {
		byLoad[p], l.loads[p] = int32(p), averageLoad
		if p < len(a.Load) && a.Load[p] > 0 {
			l.loads[p] = min(a.Load[p], maxLoad)
		}
	}

	slices.SortFunc(byLoad, l.busier)
	var free []int32
	for _, p := range byLoad {
		switch to, h := a.to[p], a.from[p]; {
		case to == open && h != None && a.seats[h].bound < a.seats[h].capacity:
			l.give(p, h)
		case to == open:
			free = append(free, p)
		case to != None:
			l.sums[to] += l.loads[p]
		}
	}

	for m := range a.seats {
		if a.seats[m].capacity > 0 {
			l.order = append(l.order, int32(m))
		}
	}

	slices.SortFunc(l.order, l.compare)
	for _, p := range free {
		a.to[p] = None
		if i := slices.IndexFunc(l.order, l.hasRoom); i >= 0 {
			m := l.order[i]
			l.give(p, m)
			l.reorder(m)
		}
	}

	l.findShare()

	// Each move lowers the higher load of two members, so this terminates.
	for moves := true; moves; {
		moves = l.relieve() || l.fill()
	}
}

func (l *leveler) give(p, m int32) {
	l.to[p] = m
	l.seats[m].bound++
	l.sums[m] += l.loads[p]
	i, _ := slices.BinarySearchFunc(l.own[m], p, l.busier)
	l.own[m] = slices.Insert(l.own[m], i, p)
}

// move moves a partition from one member to another.
func (l *leveler) move(p, from, to int32) {
	i, _ := slices.BinarySearchFunc(l.own[from], p, l.busier)
	l.own[from] = slices.Delete(l.own[from], i, i+1)
	l.seats[from].bound--
	l.sums[from] -= l.loads[p]
	l.give(p, to)
	l.reorder(from)
	l.reorder(to)
}

func (l *leveler) hasRoom(m int32) bool {
	return l.seats[m].takes() && l.seats[m].bound < l.seats[m].capacity
}

// load returns a member's load with more added to the sum of its partitions' loads.
func (l *leveler) load(m int32, more int64) float64 {
	return float64(l.sums[m]+more) / float64(l.seats[m].weight)
}

func (l *leveler) compare(m, n int32) int {
	return cmp.Or(cmp.Compare(l.load(m, 0), l.load(n, 0)), cmp.Compare(m, n))
}

// busier orders partitions by descending load, then by index.
func (l *leveler) busier(p, q int32) int {
	return cmp.Or(cmp.Compare(l.loads[q], l.loads[p]), cmp.Compare(p, q))
}

// reorder restores the order of members after a member's load has changed.
func (l *leveler) reorder(m int32) {
	i := slices.Index(l.order, m)
	others := slices.Delete(l.order, i, i+1)
	at, _ := slices.BinarySearchFunc(others, m, l.compare)
	l.order = slices.Insert(others, at, m)
}

// findShare computes the share, and the highest weight.
func (l *leveler) findShare() {
	weight := 0.0
	sum := 0.0
	for _, m := range l.order {
		if s := &l.seats[m]; s.takes() || s.bound > 0 {
			weight += float64(s.weight)
			l.heaviest = max(l.heaviest, float64(s.weight))
		}

		sum += float64(l.sums[m])
	}

	l.share = sum / max(weight, 1)
}

// fair returns the load that a member should have: the share, or the load of its busiest partition if that is higher.
func (l *leveler) fair(m int32) float64 {
	if own := l.own[m]; len(own) > 0 {
		return max(l.share, float64(l.loads[own[0]])/l.heaviest)
	}

	return l.share
}

// relieve moves partitions off overloaded members.
func (l *leveler) relieve() (moved bool) {
	for _, m := range slices.Backward(slices.Clone(l.order)) {
		if !l.isOverloaded(m) {
			continue
		}

		for l.load(m, 0) > shedTarget*l.fair(m) && l.apply(l.best(m, false)) ||
			l.isOverloaded(m) && l.apply(l.best(m, true)) {
			moved = true
		}
	}

	return moved
}

func (l *leveler) isOverloaded(m int32) bool { return l.load(m, 0) > overloaded*l.fair(m) }

// fill moves partitions to members that have almost none.
func (l *leveler) fill() (moved bool) {
	for _, n := range slices.Clone(l.order) {
		for isLow := l.load(n, 0) < underloaded*l.share; isLow && l.load(n, 0) < fillTarget*l.share; moved = moved || isLow {
			busiest := slices.Clone(l.order)
			slices.Reverse(busiest)
			isLow = slices.ContainsFunc(busiest, func(m int32) bool { return l.apply(l.change(m, n, false)) })
		}
	}

	return moved
}

// change is a move of a partition to another member, with the partitions that move back in exchange.
type change struct {
	from, to, gives int32
	takes           []int32
	peak            float64 // the higher load of the two members after the change
}

func (l *leveler) apply(c *change) bool {
	if c == nil {
		return false
	}

	l.move(c.gives, c.from, c.to)
	for _, p := range c.takes {
		l.move(p, c.to, c.from)
	}

	return true
}

// best returns the change that relieves a member most. It considers only the least loaded members as partners.
func (l *leveler) best(m int32, exchange bool) (best *change) {
	partners := 16
	for _, n := range l.order {
		if c := l.change(m, n, exchange); c != nil && (best == nil || c.peak < best.peak) {
			best = c
		}

		if l.seats[n].takes() {
			partners--
		}

		if partners == 0 {
			break
		}
	}

	return best
}

// A change must be worth its cost. A move is if the relief is at least half of the partition's load, or minMoveRelief.
// An exchange is if the relief exceeds minExchangeRelief. Both are fractions of the share. minMoveRelief matters in
// small groups, where a single partition is about as busy as a share.
const (
	minMoveRelief     = 0.25
	minExchangeRelief = 0.05
)

// change returns the best partition to move from m to n, or, with exchange, to exchange for less busy ones. It returns
// nil if none is worth it. Only members with few partitions need exchanges.
func (l *leveler) change(m, n int32, exchange bool) (best *change) {
	const few = 100
	own, others := l.own[m], l.own[n]
	if m == n || !l.seats[n].takes() || !exchange && !l.hasRoom(n) ||
		exchange && (len(own) > few || len(others) > few || !l.seats[m].takes()) {
		return nil
	}

	before := l.load(m, 0)
	weight := float64(l.seats[m].weight)
	even := (before - l.load(n, 0)) / (1/weight + 1/float64(l.seats[n].weight)) // the load to move to balance the two
	for _, p := range own {
		c := change{from: m, to: n, gives: p}
		load := l.loads[p]
		for _, q := range others {
			if exchange && float64(load-l.loads[q]) >= even && l.seats[m].bound+len(c.takes) <= l.seats[m].capacity {
				c.takes = append(c.takes, q)
				load -= l.loads[q]
			}
		}

		c.peak = max(l.load(m, -load), l.load(n, load))
		relief := before - c.peak
		worth := 2*relief*weight >= float64(load) || l.share > 0 && relief >= minMoveRelief*l.share
		if exchange {
			worth = len(c.takes) > 0 && relief > minExchangeRelief*l.share
		}

		if worth && (best == nil || c.peak < best.peak) {
			best = &c
		}

		// The others are less busy, so they relieve m less.
		if !exchange && float64(load) <= even {
			break
		}
	}

	return best
}
