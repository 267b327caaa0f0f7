package plan

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// breaksBar reports whether a member has a partition that it is barred from.
func breaksBar(in Input, to []int32) bool {
	return slices.ContainsFunc(in.Barred, func(pair [2]int32) bool { return to[pair[0]] == pair[1] })
}

// No assignment that respects the bars has more owners, or a better balance.
func TestAssign_IsAsEvenAsBarsAllow(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.uniform(d(1, 6), d(1, 3))
		in.Barred = d.exclusions(in, 2*len(in.Partitions))
		for m := range in.Members {
			in.Members[m].Capacity = d(1, len(in.Partitions))
		}

		// The sum of squares is lowest if the counts are as even as possible.
		cost := func(to []int32) (sum int) {
			for m, n := range counts(in, to) {
				if n > in.Members[m].Capacity {
					return math.MaxInt
				}

				sum += n*n - 100*n
			}

			return sum
		}

		planned := cost(Assign(in))
		for other := range vectors(len(in.Partitions), len(in.Members)) {
			if !breaksBar(in, other) && cost(other) < planned {
				t.Fatalf("%v is better than %v for %+v", other, Assign(in), in)
			}
		}
	})
}

func TestAssign_RespectsBarsAndIsStable(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(1, somePartitions), d(1, someMembers))
		in.Load = d.loads(len(in.Partitions))

		// Only members that are present state what they lack.
		isFixed := func(pair [2]int32) bool { return in.Members[pair[1]].Fixed }
		in.Barred = slices.DeleteFunc(d.exclusions(in, 2*len(in.Partitions)), isFixed)

		in.Owner = Assign(in)
		require.False(t, breaksBar(in, in.Owner), "%+v", in)

		// If members are full, it can take further plans to honor the exclusions.
		for range min(len(in.Excluded), 5) {
			in.Owner = Assign(in)
		}

		require.Equal(t, in.Owner, Assign(in), "%+v", in)
	})
}

func TestAssign_BalancesLoadAmongMembersThatAreNotBarred(t *testing.T) {
	t.Parallel()

	// The first member has all partitions, and the last one lists none.
	in := uniform(12, 4)
	in.Owner = make([]int32, 12)
	in.Load = make([]int64, 12)
	for p := range int32(12) {
		in.Barred = append(in.Barred, [2]int32{p, 3})
	}

	require.Equal(t, []int{4, 4, 4, 0}, counts(in, Assign(in)))
}
