package plan

import (
	"cmp"
	"slices"
)

// Members are compared by their load relative to their share. A member above overloaded loses partitions until it is
// down to shedTarget. A member below underloaded, which has just joined or was cordoned, gets partitions until it
// reaches fillTarget. In between nothing moves, because loads fluctuate.
//
// Half that tolerance would double the moves, and relieve the busiest member by only a few percent.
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
func (a *assignment) level(movable []bool) {
	l := leveler{
		assignment: a,
		loads:      make([]int64, len(a.to)),
		sums:       make([]int64, len(a.seats)),
		own:        make([][]int32, len(a.seats)),
	}

	byLoad := make([]int32, len(a.to))
	for p := range a.to {
		byLoad[p] = int32(p)
		l.loads[p] = averageLoad
		if p < len(a.Load) && a.Load[p] > 0 {
			l.loads[p] = min(a.Load[p], maxLoad)
		}
	}

	slices.SortFunc(byLoad, l.busier)

	// Partitions stay on their owners, within their capacity. An unstarted one is placed again, so that a new member
	// fills up with those. But a cordoned owner could not get it back, even if no other member had room.
	var unowned []int32
	for _, p := range byLoad {
		to := a.to[p]
		owner := a.from[p]
		ownerHasRoom := owner != None && a.seats[owner].bound < a.seats[owner].capacity
		stays := ownerHasRoom && (a.isRunning(int(p)) || a.seats[owner].cordoned)

		switch {
		case to == open && stays:
			l.give(p, owner)
		case to == open:
			unowned = append(unowned, p)
		case to != None && movable[p] && len(a.barred[int(p)]) > 0:
			// It has its seat already, but may move among the members that are not barred.
			a.seats[to].bound--
			l.give(p, to)
		case to != None:
			// It is bound, so it adds to the load but cannot move.
			l.sums[to] += l.loads[p]
		}
	}

	for m := range a.seats {
		if a.seats[m].capacity > 0 {
			l.order = append(l.order, int32(m))
		}
	}

	slices.SortFunc(l.order, l.compare)

	// Each of the others goes to the member with the lowest load that has room.
	for _, p := range unowned {
		a.to[p] = None
		if i := slices.IndexFunc(l.order, l.hasRoom); i >= 0 {
			m := l.order[i]
			l.give(p, m)
			l.reorder(m)
		}
	}

	// Each move lowers the higher load of two members, so this terminates.
	for moves := true; moves; {
		// The share rises when a cordoned member loses its last partition. If we kept the old share, the next plan would
		// move partitions again.
		l.findShare()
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
	l.reorder(from)

	l.give(p, to)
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

// reorder restores the order of members after a member's load has changed. All other members must be in order.
func (l *leveler) reorder(m int32) {
	i := slices.Index(l.order, m)
	others := slices.Delete(l.order, i, i+1)
	at, _ := slices.BinarySearchFunc(others, m, l.compare)
	l.order = slices.Insert(others, at, m)
}

// findShare computes the share, and the highest weight.
func (l *leveler) findShare() {
	var weight, sum float64
	l.heaviest = 0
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

		for l.shed(m) {
			moved = true
		}
	}

	return moved
}

// shed makes one change that relieves a member, and reports whether there was one. An exchange moves several
// partitions, so it is used only while the member is overloaded, not to get down to shedTarget.
//
// Moves alone are not enough. With members of two sizes, a partition that needs a larger member could never get there.
func (l *leveler) shed(m int32) bool {
	if l.load(m, 0) > shedTarget*l.fair(m) && l.apply(l.best(m, false)) {
		return true
	}

	return l.isOverloaded(m) && l.apply(l.best(m, true))
}

func (l *leveler) isOverloaded(m int32) bool { return l.load(m, 0) > overloaded*l.fair(m) }

// fill moves partitions to members that have almost none.
func (l *leveler) fill() (moved bool) {
	for _, n := range slices.Clone(l.order) {
		if l.load(n, 0) >= underloaded*l.share {
			continue
		}

		for l.load(n, 0) < fillTarget*l.share && l.takeFromBusiest(n) {
			moved = true
		}
	}

	return moved
}

// takeFromBusiest moves one partition to n from the busiest member for which that is worth it, and reports whether
// there was one.
func (l *leveler) takeFromBusiest(n int32) bool {
	for _, m := range slices.Backward(l.order) {
		if c := l.change(m, n, false); c != nil {
			return l.apply(c)
		}
	}

	return false
}

// change is a move of a partition to another member, with the partitions that move back in exchange.
type change struct {
	from, to int32   // members
	gives    int32   // the partition that moves
	takes    []int32 // the partitions that move back
	peak     float64 // the higher load of the two members after the change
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
	const maxPartners = 16

	partners := maxPartners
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
// nil if none is worth it.
func (l *leveler) change(m, n int32, exchange bool) (best *change) {
	if !l.canChange(m, n, exchange) {
		return nil
	}

	before := l.load(m, 0)
	weight := float64(l.seats[m].weight)

	// Moving this much load would balance the two.
	even := (before - l.load(n, 0)) / (1/weight + 1/float64(l.seats[n].weight))

	others := l.own[n]
	for _, p := range l.own[m] {
		if !l.mayMove(p, n) {
			continue
		}

		// load is what moves from m to n in total. An exchange takes partitions back while enough load still moves.
		c := change{from: m, to: n, gives: p}
		load := l.loads[p]
		if exchange {
			for _, q := range others {
				hasRoom := l.seats[m].bound+len(c.takes) <= l.seats[m].capacity
				if hasRoom && l.mayMove(q, m) && float64(load-l.loads[q]) >= even {
					c.takes = append(c.takes, q)
					load -= l.loads[q]
				}
			}
		}

		c.peak = max(l.load(m, -load), l.load(n, load))
		relief := before - c.peak
		worth := 2*relief*weight >= float64(load) || (l.share > 0 && relief >= minMoveRelief*l.share)
		if exchange {
			worth = len(c.takes) > 0 && relief > minExchangeRelief*l.share
		}

		if worth && (best == nil || c.peak < best.peak) {
			best = &c
		}

		// The remaining partitions are less busy, so they would relieve m less.
		if !exchange && float64(load) <= even {
			break
		}
	}

	return best
}

// mayMove reports whether a partition in own may move to a member. If none is barred from it, it was open.
func (l *leveler) mayMove(p, to int32) bool {
	return len(l.barred[int(p)]) == 0 || !slices.Contains(l.excluded[int(p)], to)
}

// canChange reports whether a partition may move from m to n, or, with exchange, be exchanged between them.
func (l *leveler) canChange(m, n int32, exchange bool) bool {
	if m == n || !l.seats[n].takes() {
		return false
	}

	if !exchange {
		return l.hasRoom(n)
	}

	// Only members with few partitions need exchanges, and the search for one is quadratic.
	const few = 100
	haveFew := len(l.own[m]) <= few && len(l.own[n]) <= few

	return haveFew && l.seats[m].takes()
}
