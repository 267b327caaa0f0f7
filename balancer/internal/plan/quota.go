package plan

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
)

// share computes the quotas, by the D'Hondt method. Starting with the bound partitions, each further seat goes to the
// member whose number of partitions per weight would be the lowest with it, until every partition has a seat or all
// members are full.
func (a *assignment) share() {
	var weights float64
	for i := range a.seats {
		if s := &a.seats[i]; s.bound < s.limit() {
			weights += float64(s.weight)
		}
	}

	// Handing out every seat singly would be slow. Each member is certain to get its proportional share, rounded down,
	// so start from that. If the numbers exceed the precision of a float64, a quotient may be rounded up, so start one
	// lower.
	margin := min(1, int(float64(a.open)*weights/(1<<53)))
	left := a.open
	for i := range a.seats {
		s := &a.seats[i]
		s.quota = s.bound
		if s.bound < s.limit() {
			certain := int(float64(a.open)*float64(s.weight)/weights) - margin
			s.quota = max(s.bound, min(s.limit(), certain))
		}

		left -= s.quota - s.bound
	}

	for range left {
		m := a.lowest(func(s *seats) (int, bool) { return s.quota, s.quota < s.limit() }, nil)
		if m == None {
			return
		}

		a.seats[m].quota++
	}
}

// lowest returns the member whose load would be the lowest with one more partition, or None. count returns how many
// partitions a member has, and whether it can have more. Ties go to the member with the fewest partitions elsewhere,
// then to one that needs no stop, then to one that needs no move, then to the first.
func (a *assignment) lowest(count func(*seats) (n int, hasRoom bool), excluded []int32) int32 {
	best := None
	var bestCount, bestElsewhere int
	var bestSaving saving

	for i := range a.seats {
		m := int32(i)
		s := &a.seats[i]
		n, hasRoom := count(s)
		if !hasRoom || slices.Contains(excluded, m) {
			continue
		}

		order := -1
		if best != None {
			order = compareLoads(n+1, s.weight, bestCount+1, a.seats[best].weight)
		}

		if order > 0 {
			continue
		}

		// A member that already holds a partition for this seat needs no move.
		elsewhere := a.Members[m].Elsewhere
		saving := s.saving(n)
		if a.AvoidsMoves {
			elsewhere -= int(saving) * (math.MaxInt / 4)
		}

		winsTie := elsewhere < bestElsewhere || (elsewhere == bestElsewhere && saving > bestSaving)
		if order < 0 || winsTie {
			best = m
			bestCount = n
			bestElsewhere = elsewhere
			bestSaving = saving
		}
	}

	return best
}

// compareLoads compares m/v with n/w exactly, as the 128-bit products m*w and n*v.
func compareLoads(m int, v uint64, n int, w uint64) int {
	high, low := bits.Mul64(uint64(m), w)   //nolint:gosec // Counts are not negative.
	high2, low2 := bits.Mul64(uint64(n), v) //nolint:gosec // Counts are not negative.
	return cmp.Or(cmp.Compare(high, high2), cmp.Compare(low, low2))
}
