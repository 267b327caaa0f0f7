package plan

import (
	"flag"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	seed      = flag.Uint64("seed", rand.Uint64(), "seed of the random instances")
	instances = flag.Int("instances", 20_000, "number of random instances")
)

// random returns a generator seeded with -seed, or with a random seed by default.
func random(t *testing.T) draw {
	t.Helper()
	t.Logf("to repeat: -seed=%d", *seed)
	return fromRand(rand.New(rand.NewPCG(*seed, 0)))
}

// requireBest fails the test if another assignment is better than the plan.
func requireBest(t *testing.T, in Input) {
	t.Helper()
	to := Assign(in)
	v, allowed := judge(in, to)
	require.True(t, allowed, "%+v\n%v", in, to)
	b := best(in)
	if len(in.Excluded) > 0 { // The balance may be worse, and more partitions may move.
		v.loads, b.loads, v.moved, b.moved = nil, nil, 0, 0
		v.stopped, b.stopped = 0, 0
		if slices.ContainsFunc(in.Members, func(m Candidate) bool { return m.Capacity > 0 }) {
			v.excluded, b.excluded = 0, 0 // A member with capacity may have to own partitions that it is excluded from.
		}
	}
	if v.compare(b) != 0 {
		require.Equal(t, b, v, "%+v\n%v", in, to)
	}
}

// TestAssign_AllSmallGroups tests all small groups of equal members.
func TestAssign_AllSmallGroups(t *testing.T) {
	t.Parallel()

	for members := range 4 {
		for partitions := range 6 {
			in := uniform(partitions, members)
			for in.Owner = range vectors(partitions, members) {
				requireBest(t, in)
			}
		}
	}
}

// TestAssign_AllSmallExclusionSets also tests all sets of exclusions.
func TestAssign_AllSmallExclusionSets(t *testing.T) {
	for _, size := range []struct{ partitions, members int32 }{{1, 3}, {2, 2}, {2, 3}, {3, 2}} {
		in := uniform(int(size.partitions), int(size.members))
		var pairs [][2]int32
		for p := range size.partitions {
			for m := range size.members {
				pairs = append(pairs, [2]int32{p, m})
			}
		}
		for chosen := range vectors(len(pairs), 1) {
			in.Excluded = in.Excluded[:0]
			for i, choice := range chosen {
				if choice != None {
					in.Excluded = append(in.Excluded, pairs[i])
				}
			}
			for in.Owner = range vectors(len(in.Partitions), len(in.Members)) {
				requireBest(t, in)
			}
		}
	}
}

// TestAssign_RandomGroups compares the plans of small groups of all kinds with all possible assignments.
func TestAssign_RandomGroups(t *testing.T) {
	t.Parallel()

	d := random(t)
	for range *instances {
		requireBest(t, d.group(d(0, 5), d(0, 3)))
	}
}

// TestAssign_StopsFewestPartitions does the same for groups in which some partitions are unstarted.
func TestAssign_StopsFewestPartitions(t *testing.T) {
	t.Parallel()

	d := random(t)
	for range *instances {
		in := d.group(d(0, 5), d(0, 3))
		in.Unstarted = d.unstarted(len(in.Partitions))
		requireBest(t, in)
	}
}

// TestAssign_RandomUniformGroups tests larger groups of equal members, with every choice of the members that own one
// partition more.
func TestAssign_RandomUniformGroups(t *testing.T) {
	t.Parallel()

	d := random(t)
	for range *instances {
		in := d.uniform(d(0, 40), d(1, 8))
		to := Assign(in)
		held, counts := make([]int, len(in.Members)), make([]int, len(in.Members))
		moved := 0
		for p, m := range to {
			require.NotEqual(t, None, m)
			counts[m]++
			if h := in.Owner[p]; h != None {
				held[h]++
				if h != m {
					moved++
				}
			}
		}
		quota, rest := len(to)/len(held), len(to)%len(held)
		fewest := math.MaxInt
		for more := range uint(1) << len(held) {
			if bits.OnesCount(more) != rest {
				continue
			}
			moves := 0
			for m, n := range held {
				moves += max(0, n-quota-int(more>>m&1))
			}
			fewest = min(fewest, moves)
		}
		require.Equal(t, fewest, moved, "%+v\n%v", in, to)
		for _, n := range counts {
			require.True(t, n == quota || n == quota+1 && rest > 0, "%v", counts)
		}
	}
}
