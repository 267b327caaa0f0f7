package plan

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// takeTurns lets groups with the same members plan one after the other until none changes. It returns the number of
// healthy partitions of each member.
func takeTurns(t *rapid.T, groups []Input, tolerance int) []int {
	count := func(except int) []int {
		counts := make([]int, len(groups[0].Members))
		for g, in := range groups {
			for p, m := range in.Owner {
				if g != except && m != None && !in.fails(p) {
					counts[m]++
				}
			}
		}
		return counts
	}
	for changed, rounds := true, 0; changed; rounds++ {
		require.Less(t, rounds, 100, "the groups do not come to rest")
		changed = false
		for g := range groups {
			in := &groups[g]
			for m, n := range count(g) {
				in.Members[m].Elsewhere = n
			}
			in.Tolerance = tolerance
			to := Assign(*in)
			changed, in.Owner = changed || !slices.Equal(to, in.Owner), to
		}
	}
	return count(-1)
}

// Groups that take turns end within one partition. Partitions that begin to fail then move no others.
func TestAssign_BalancesAcrossGroups(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		members, groups := d(1, 10), make([]Input, d(1, 12))
		for g := range groups {
			groups[g] = d.uniform(d(1, 20), members)
		}
		counts := takeTurns(t, groups, 0)
		require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1)

		before, failing := slices.Clone(groups), d(1, 3)
		for range failing {
			in := &groups[d.index(len(groups))]
			if in.Failing == nil {
				in.Failing = make([]bool, len(in.Partitions))
			}
			p := d.index(len(in.Partitions))
			in.Failing[p], in.Excluded = true, append(in.Excluded, [2]int32{p, in.Owner[p]})
		}
		takeTurns(t, groups, failing)
		for g, in := range groups {
			for p, m := range in.Owner {
				require.True(t, in.fails(p) || m == before[g].Owner[p], "partition %d of group %d has moved", p, g)
			}
		}
	})
}

func TestAssign_OtherGroupsBreakTiesWithoutMoves(t *testing.T) {
	t.Parallel()
	in := uniform(2, 3)
	in.Owner, in.Tolerance = []int32{0, None}, AnyDifference
	in.Members[0].Elsewhere, in.Members[1].Elsewhere = 9, 1
	require.Equal(t, []int32{0, 2}, Assign(in))
}
