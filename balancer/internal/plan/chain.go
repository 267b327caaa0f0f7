package plan

import (
	"math"
	"slices"
)

// chains balances by count if members are barred from partitions.
//
// Single moves are not enough then. Suppose that a has 6 partitions, b has 5 and c has 4, and that c is barred from all
// of a's. Then a has to give one to b, and b one to c. If no such chain leads from a member to one with a lower load,
// the balance is the best possible (Harvey et al., "Semi-matchings for bipartite graphs and load balancing", 2006).
type chains struct {
	*assignment

	own   [][]int // by member, the partitions that may move; the last ones move first
	class []int   // by partition; equal if the same members are excluded

	// enough is the latest receiver, as it was before it got its partition. A search stops at a member whose
	// load is as low. Otherwise a single member with an empty list would make each search visit all partitions.
	enough seats
}

// balanceByChains assigns the open partitions, and then moves the movable ones until no chain improves the balance.
func (a *assignment) balanceByChains(movable []bool) {
	a.placeOpen()
	c := newChains(a, movable)

	isDone := make([]bool, len(a.seats))
	for m := c.highest(isDone); m != None; m = c.highest(isDone) {
		moved, reached := c.relieve(m)
		if moved {
			continue
		}

		// The others have no higher load than m, and reach no member that m does not.
		for _, n := range reached {
			isDone[n] = true
		}
	}
}

// placeStranded finds owners for the restricted partitions whose possible members are all full, if a chain makes room.
func (a *assignment) placeStranded(movable []bool) {
	// The chains start at an imaginary member with the highest load, which has these partitions.
	unowned := int32(len(a.Members)) //nolint:gosec // Indexes of members are int32.
	a.seats = append(a.seats, seats{weight: 1, bound: math.MaxInt32})
	a.replaceOwner(None, unowned)

	c := newChains(a, movable)
	for moved := true; moved; {
		moved, _ = c.relieve(unowned)
	}

	a.replaceOwner(unowned, None)
	a.seats = a.seats[:unowned]
}

func (a *assignment) replaceOwner(from, to int32) {
	for p, m := range a.to {
		if m == from {
			a.to[p] = to
		}
	}
}

// placeOpen leaves the open partitions on their owners, and gives the others to the members with the lowest load.
func (a *assignment) placeOpen() {
	for p, owner := range a.from {
		if a.to[p] == open && owner != None && a.seats[owner].bound < a.seats[owner].capacity {
			a.bind(p, owner)
		}
	}

	room := a.room()
	for p, to := range a.to {
		switch {
		case to != open:
		case room == 0:
			a.bind(p, None)
		default:
			a.bind(p, a.lowestWithRoom(nil))
			room--
		}
	}
}

func newChains(a *assignment, movable []bool) *chains {
	c := &chains{assignment: a, own: make([][]int, len(a.seats)), class: make([]int, len(a.to))}
	c.enough.weight = 1

	// A partition that is unstarted, or moves anyway, can go elsewhere at no cost, so those come last.
	for _, keepsRunning := range []bool{true, false} {
		for p, m := range a.to {
			if movable[p] && m >= 0 && (m == a.from[p] && a.isRunning(p)) == keepsRunning {
				c.own[m] = append(c.own[m], p)
			}
		}
	}

	// A class is named after its first partition. The string has one rune for each member.
	first := make(map[string]int)
	for p := range a.to {
		members := string(a.excluded[p])
		if _, isKnown := first[members]; !isKnown {
			first[members] = p
		}

		c.class[p] = first[members]
	}

	return c
}

// compare compares the loads of two members, if they had i and j more partitions.
func (c *chains) compare(m int32, i int, n int32, j int) int {
	return compareLoads(c.seats[m].bound+i, c.seats[m].weight, c.seats[n].bound+j, c.seats[n].weight)
}

// highest returns the member with the highest load among those that are not done, or None.
func (c *chains) highest(isDone []bool) int32 {
	best := None
	for i := range c.seats {
		if m := int32(i); !isDone[m] && (best == None || c.compare(m, 0, best, 0) >= 0) {
			best = m
		}
	}

	return best
}

// relieve takes one partition from m, if that improves the balance. Otherwise it returns the members that it has tried.
func (c *chains) relieve(m int32) (moved bool, reached []int32) {
	reached, via := c.reach(m)
	n := c.receiver(m, reached)
	if n == None {
		return false, reached
	}

	c.enough = c.seats[n]
	c.shift(m, n, via)

	return true, nil
}

// reach searches breadth first from m, and returns the visited members, including m. via maps each of them to the
// partition that it would receive. The search stops early if it finds a receiver that is good enough.
func (c *chains) reach(m int32) (reached []int32, via []int) {
	var unreached []int32
	for i := range c.seats {
		if n := int32(i); n != m && c.seats[n].takes() {
			unreached = append(unreached, n)
		}
	}

	reached = []int32{m}
	via = make([]int, len(c.seats))
	wasTried := make([]bool, len(c.to))

	for i := 0; i < len(reached) && len(unreached) > 0; i++ {
		for _, p := range slices.Backward(c.own[reached[i]]) {
			if wasTried[c.class[p]] {
				continue
			}

			wasTried[c.class[p]] = true
			rest := unreached[:0]
			for _, n := range unreached {
				if slices.Contains(c.excluded[p], n) {
					rest = append(rest, n)
					continue
				}

				reached = append(reached, n)
				via[n] = p
				if c.isEnough(n) && c.improves(m, n) {
					return reached, via
				}
			}

			unreached = rest
		}
	}

	return reached, via
}

func (c *chains) isEnough(n int32) bool {
	return compareLoads(c.seats[n].bound+1, c.seats[n].weight, c.enough.bound+1, c.enough.weight) <= 0
}

// improves reports whether n has room, and the balance is better if it has one more partition and m one less.
func (c *chains) improves(m, n int32) bool {
	return c.seats[n].bound < c.seats[n].capacity && c.compare(n, 1, m, 0) < 0
}

// receiver returns the member whose load would be the lowest with one more partition, if that is below m's. Otherwise
// it returns None.
func (c *chains) receiver(m int32, reached []int32) int32 {
	best := None
	for _, n := range reached {
		if c.improves(m, n) && (best == None || c.compare(n, 1, best, 1) < 0) {
			best = n
		}
	}

	return best
}

// shift moves one partition along each link of the chain from m to n.
func (c *chains) shift(m, n int32, via []int) {
	c.seats[m].bound--
	c.seats[m].held--
	c.seats[n].bound++
	c.seats[n].held++

	for n != m {
		p := via[n]
		from := c.to[p]
		at := slices.Index(c.own[from], p)

		c.own[from] = slices.Delete(c.own[from], at, at+1)
		c.own[n] = append(c.own[n], p)
		c.to[p] = n
		n = from
	}
}
