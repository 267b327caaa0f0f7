package plan

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// takeTurns lets groups with the same members plan one after the other until none changes. It returns the number of
// partitions of each member.
func takeTurns(t *rapid.T, groups []Input) []int {
	count := func(except int) []int {
		counts := make([]int, len(groups[0].Members))
		for g, in := range groups {
			for _, m := range in.Owner {
				if g != except && m != None {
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
			to := Assign(*in)
			changed, in.Owner = changed || !slices.Equal(to, in.Owner), to
		}
	}
	return count(-1)
}

// Groups that take turns end within one partition.
func TestAssign_BalancesAcrossGroups(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		members, groups := d(1, 10), make([]Input, d(1, 12))
		for g := range groups {
			groups[g] = d.uniform(d(1, 20), members)
		}
		counts := takeTurns(t, groups)
		require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1)
	})
}

func TestAssign_OtherGroupsBreakTiesWithoutMoves(t *testing.T) {
	t.Parallel()
	in := uniform(2, 3)
	in.Owner, in.AvoidsMoves = []int32{0, None}, true
	in.Members[0].Elsewhere, in.Members[1].Elsewhere = 9, 1
	require.Equal(t, []int32{0, 2}, Assign(in))
}
