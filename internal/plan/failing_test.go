package plan

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// No matter which partitions of a balanced group start to fail, and where they move, the others stay.
func TestAssign_FailuresDoNotMoveHealthyPartitions(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.unequal(d(1, 20), d(1, 5))
		in.Owner = Assign(in)
		if slices.Contains(in.Owner, None) {
			return // An unowned partition may take the place of a failing one.
		}
		before := in.Owner
		in.Failing = make([]bool, len(before))
		for range d(1, 6) {
			p := d.index(len(before))
			in.Failing[p], in.Excluded = true, append(in.Excluded, [2]int32{p, in.Owner[p]})
			in.Owner = Assign(in)
			require.Equal(t, in.Owner, Assign(in), "the plan is stable")
			counts := make([]int, len(in.Members))
			for p, m := range in.Owner {
				require.NotEqual(t, None, m)
				require.True(t, in.Failing[p] || m == before[p], "partition %d has moved", p)
				counts[m]++
				require.True(t, in.Members[m].Capacity == 0 || counts[m] <= in.Members[m].Capacity)
			}
		}
	})
}

// With all features, a plan with failing partitions respects the limits of the members.
func TestAssign_RespectsLimitsWithFailingPartitions(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := fromRapid(t)
		in := d.group(d(1, 8), d(1, 4))
		for range in.Partitions {
			in.Failing = append(in.Failing, d.chance(3))
		}
		counts := make([]int, len(in.Members))
		for p, m := range Assign(in) {
			if m == None {
				continue
			}
			member := in.Members[m]
			counts[m]++
			require.True(t, member.Fixed || !member.Draining && (member.Capacity == 0 || counts[m] <= member.Capacity))
			require.True(t, member.takes() || in.Owner[p] == m)
		}
	})
}

func TestAssign_NewMemberSharesHealthyPartitions(t *testing.T) {
	t.Parallel()
	in := uniform(6, 2)
	in.Owner, in.Failing = []int32{0, 0, 0, 0, 0, 0}, []bool{true, true, true, true, false, false}
	in.Members[1].New = true
	require.Equal(t, []int32{0, 0, 0, 0, 0, 1}, Assign(in))
}

// The failing partitions that stay count when another one needs a new owner.
func TestAssign_SpreadsFailingPartitions(t *testing.T) {
	t.Parallel()
	in := uniform(2, 3)
	in.Owner, in.Failing, in.Excluded = []int32{0, 1}, []bool{true, true}, [][2]int32{{0, 0}, {1, 0}}
	require.Equal(t, []int32{2, 1}, Assign(in))
}
