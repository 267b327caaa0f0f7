package plan

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestAssign_BalancesLoad compares plans by load with all possible assignments. It uses small groups, which are the
// hardest to balance.
func TestAssign_BalancesLoad(t *testing.T) {
	d := random(t)
	const groups = 2_000
	mean := 0.0
	for range groups {
		in := d.uniform(d(1, 8), d(1, 3))
		in.Load = make([]int64, len(in.Partitions))
		for p := range in.Load {
			in.Load[p] = int64(d(5, 300))
		}
		peak := func(to []int32) int64 {
			sums := make([]int64, len(in.Members))
			for p, m := range to {
				if m == None {
					return math.MaxInt64
				}
				sums[m] += in.Load[p]
			}
			return slices.Max(sums)
		}
		best := int64(math.MaxInt64)
		for to := range vectors(len(in.Partitions), len(in.Members)) {
			best = min(best, peak(to))
		}
		by := float64(peak(Assign(in))) / float64(best)
		require.Less(t, by, 1.4, "%+v", in)
		mean += by / groups
	}
	require.Less(t, mean, 1.05)
}

func TestLoads(t *testing.T) {
	require.Equal(t, []int64{200, 50, 50}, Loads([]int64{4000, 1000, 1000}, 3))
	require.Equal(t, []int64{250, 83, 83, idleLoad, 83}, Loads([]int64{3000, 1000, Unknown, 0, 1000}, 3))
	require.Nil(t, Loads([]int64{120, 10}, 2), "too few events")
	require.Nil(t, Loads([]int64{Unknown, Unknown}, 2))
	require.Nil(t, Loads(nil, 2))
}

// TestSteady checks that new loads are used when they have called for moves for ten minutes, but not after a burst, and
// not if they were measured before partitions were added.
func TestSteady(t *testing.T) {
	in := uniform(4, 2)
	in.Owner = []int32{0, 0, 1, 1}
	even, uneven := []int64{100, 100, 100, 100}, []int64{170, 170, 30, 30}
	s := Steady{Sustain: 10 * time.Minute}
	minute := 0
	consider := func(latest []int64) []int64 {
		minute++
		return s.Consider(in, latest, time.Unix(int64(minute)*60, 0))
	}
	for range 10 {
		require.Nil(t, consider(uneven))
	}
	require.Nil(t, consider(even), "the burst is over")
	for range 9 {
		require.Nil(t, consider(uneven))
	}
	in = uniform(5, 2)
	in.Owner = []int32{0, 0, 1, 1, 1}
	uneven = append(uneven, 30)
	for range 10 {
		require.Nil(t, consider(uneven), "the earlier loads lack a partition")
	}
	require.Equal(t, uneven, consider(uneven))
	require.Nil(t, consider(uneven), "the time starts again")
}

func TestAssign_IsStableOnceCordonedMemberIsEmpty(t *testing.T) {
	t.Parallel()

	// The cordoned member loses the only busy partition, and then no longer counts for the share.
	in := uniform(7, 6)
	in.Members[0].Cordoned = true
	in.Members[3].Weight = 3
	in.Members[4].Weight = 3
	in.Members[5].Weight = 4
	in.Load = []int64{0, 0, 0, 1020, 0, 0, 0}
	in.Owner = []int32{1, 2, 3, 0, 4, 3, 5}

	in.Owner = Assign(in)
	require.Zero(t, counts(in, in.Owner)[0])
	require.Equal(t, in.Owner, Assign(in))
}

// Only the first members in the order are considered as partners. If one is out of place, only the next plan finds it.
func TestLeveler_MoveKeepsMembersInOrder(t *testing.T) {
	t.Parallel()

	l := leveler{
		assignment: newAssignment(uniform(4, 4)),
		loads:      []int64{10, 20, 40, 60},
		sums:       make([]int64, 4),
		own:        make([][]int32, 4),
		order:      []int32{0, 1, 2, 3},
	}
	for p, m := range []int32{1, 2, 3, 3} {
		l.give(int32(p), m)
	}

	// The members' loads change from 0, 10, 20 and 100 to 0, 70, 20 and 40.
	l.move(3, 3, 1)
	require.Equal(t, []int32{0, 2, 3, 1}, l.order)
}
