package plan

import (
	"cmp"
	"iter"
	"slices"
)

// verdict is the quality of an assignment, in order of importance. It is computed from the rules alone, without the
// planner's code, and only for groups small enough to try all assignments.
type verdict struct {
	unbound    int      // pins that were not respected although they could be
	unassigned int      // unowned partitions that could have an owner
	excluded   int      // partitions on a member that is excluded from them
	loads      [][2]int // count and weight of every seat, the highest load first
	stopped    int      // running partitions that move
	moved      int      // partitions that move
}

func (v verdict) compare(w verdict) int {
	return cmp.Or(
		cmp.Compare(v.unbound, w.unbound),
		cmp.Compare(v.unassigned, w.unassigned),
		cmp.Compare(v.excluded, w.excluded),
		slices.CompareFunc(v.loads, w.loads, byLoad),
		cmp.Compare(v.stopped, w.stopped),
		cmp.Compare(v.moved, w.moved),
	)
}

func byLoad(x, y [2]int) int { return cmp.Compare(x[0]*y[1], y[0]*x[1]) }

// judge returns the quality of an assignment, and whether it is valid.
func judge(in Input, to []int32) (verdict, bool) {
	var v verdict
	counts, bound := make([]int, len(in.Members)), boundPins(in)
	for p, m := range to {
		from, settled := situation(in, p)
		if settled != nil {
			if *settled != m {
				return v, false
			}
			continue
		}
		if from != None && from != m {
			v.moved++
			if in.Unstarted == nil || !in.Unstarted[p] {
				v.stopped++
			}
		}
		if bound[p] != None && bound[p] != m {
			v.unbound++
		}
		if m == None {
			v.unassigned++
			continue
		}
		if !mayHave(in, p, m) {
			return v, false
		}
		if excludes(in, p, m) && bound[p] != m {
			v.excluded++
		}
		counts[m]++
	}
	for m, n := range counts {
		if limit := in.Members[m].Capacity; limit > 0 && n > limit {
			return v, false
		}
		for seat := 1; seat <= n; seat++ {
			v.loads = append(v.loads, [2]int{seat, max(in.Members[m].Weight, 1)})
		}
	}
	slices.SortFunc(v.loads, func(x, y [2]int) int { return byLoad(y, x) })
	return v, true
}

// situation returns the current owner of a partition and, if it is already decided, its new owner.
func situation(in Input, p int) (from int32, settled *int32) {
	owner, nobody := entry(in.Owner, p), None
	switch {
	case owner != None && in.Members[owner].Fixed:
		return owner, &owner
	case in.Paused != nil && in.Paused[p]:
		return None, &nobody
	}
	return owner, nil
}

func entry(slice []int32, p int) int32 {
	if slice == nil {
		return None
	}
	return slice[p]
}

// boundPins returns the pins that are respected. If a member has more pins than capacity, partitions that it already
// owns take precedence, then the first ones.
func boundPins(in Input) []int32 {
	bound, counts := make([]int32, len(in.Partitions)), make([]int, len(in.Members))
	for p := range bound {
		bound[p] = None
	}
	for _, there := range []bool{true, false} {
		for p := range bound {
			pin := entry(in.Pin, p)
			from, settled := situation(in, p)
			if settled != nil || pin == None || there != (from == pin) || !mayHave(in, p, pin) || ignoresPin(in, p, pin) {
				continue
			}
			if limit := in.Members[pin].Capacity; limit == 0 || counts[pin] < limit {
				bound[p] = pin
				counts[pin]++
			}
		}
	}
	return bound
}

// mayHave reports whether a member may own a partition, regardless of its capacity.
func mayHave(in Input, p int, m int32) bool {
	from, _ := situation(in, p)
	return takes(in.Members[m]) || in.Members[m].Cordoned && !in.Members[m].Draining && from == m
}

func takes(m Candidate) bool { return !m.Fixed && !m.Draining && !m.Cordoned }

func excludes(in Input, p int, m int32) bool {
	return slices.ContainsFunc(in.Excluded, func(pair [2]int32) bool { return int(pair[0]) == p && pair[1] == m })
}

// ignoresPin reports whether a pin is ignored because the member is excluded from the partition.
func ignoresPin(in Input, p int, m int32) bool {
	if !excludes(in, p, m) {
		return false
	}
	for other, member := range in.Members {
		if takes(member) && !excludes(in, p, int32(other)) {
			return true
		}
	}
	return false
}

// best returns the best of all assignments.
func best(in Input) verdict {
	var found *verdict
	for to := range vectors(len(in.Partitions), len(in.Members)) {
		if v, allowed := judge(in, to); allowed && (found == nil || v.compare(*found) < 0) {
			found = &v
		}
	}
	return *found
}

// vectors returns an iterator over all vectors of the given length with None and the indexes below high. They share
// memory.
func vectors(length, high int) iter.Seq[[]int32] {
	return func(yield func([]int32) bool) {
		vector := slices.Repeat([]int32{None}, length)
		for yield(vector) {
			i := 0
			for ; i < length; i++ {
				if vector[i]++; int(vector[i]) < high {
					break
				}
				vector[i] = None
			}
			if i == length {
				return
			}
		}
	}
}
