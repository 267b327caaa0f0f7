package recovery

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/defaults"
)

func TestRecovery_MeetsTargets(t *testing.T) {
	t.Parallel()

	// The limits of claims on a small etcd are higher, because claims are resent there.
	targets := map[string]Result{
		"cold":      {Time: 1500 * time.Millisecond, Claims: 1},
		"first":     {Time: 3 * time.Second, Claims: 2.1},
		"pause":     {Time: 1500 * time.Millisecond, Claims: 1.1},
		"cut":       {Time: 3 * time.Second, Claims: 1.1},
		"cut_three": {Time: 3 * time.Second, Claims: 1},
		"overload":  {Time: 30 * time.Second, Claims: 1.5},
		"restart":   {Time: 30 * time.Second, Claims: 2},
		"slow_disk": {Time: 6 * time.Second, Claims: 1.1},
	}

	for name, c := range Cases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			target := targets[name]

			// Each run must settle. But up to one in five misses a target because of the members' jitter.
			var missed []Result
			for range 7 {
				result := c.Run(t)
				require.True(t, result.IsSettled, "%+v", result)

				if result.Time <= target.Time && result.Claims <= target.Claims {
					return
				}

				missed = append(missed, result)
			}

			t.Errorf("want at most %v and %v claims per partition, got %+v", target.Time, target.Claims, missed)
		})
	}
}

// All members return, so no partition has a reason to move.
func TestRecovery_OutageMovesNothing(t *testing.T) {
	t.Parallel()

	dropPackets := func(link *etcdsim.Link) {
		link.Cut(etcdsim.ToServer)
		link.Cut(etcdsim.ToClient)
	}

	for name, play := range map[string]func(*fleet){
		"connections are refused": cut,
		"packets are dropped":     func(f *fleet) { disconnect(f, outage, dropPackets) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			for _, members := range []int{2, 3, 4, 8, 16} {
				for range testkit.Trials(20) {
					result := Case{play: play, CPUs: 1, size: size{members: members, partitions: 32}}.Run(t)
					require.True(t, result.IsSettled, "%d members: %+v", members, result)
					require.Zero(t, result.Moves, "%d members: %+v", members, result)
				}
			}
		})
	}
}

// The wait for members that return delays the partitions of one that does not, by no more than G6 states.
func TestRecovery_TakesOverFromMemberThatStaysAway(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, size{members: 3, partitions: 32}, etcdsim.Capacity{CPUs: 1})
		defer f.stop()

		// The network returns for all members but one.
		cut(f)
		f.links[0].Refuse()
		defer f.links[0].Heal()

		// The others need up to 3 s to return, and wait for 3 s.
		result := f.settle(2, defaults.MinLeaseTTL)
		require.True(t, result.IsSettled, "%+v", result)
		require.Less(t, result.Time, 7*time.Second)
	})
}

// This is the advice of docs/scaling.md.
func TestRecovery_MoreCPUEndsCollapse(t *testing.T) {
	t.Parallel()

	collapseAndAddCPU := func(f *fleet) {
		pause(f)
		require.False(f.t, f.settle(f.size.members, 0).IsSettled, "the fleet is beyond the edge")

		f.resetCounts()
		f.etcd.SetCapacity(etcdsim.Capacity{CPUs: 0.25 / scale, Sync: f.capacity.Sync})
	}

	result := Case{play: collapseAndAddCPU, CPUs: 0.05}.Run(t)
	require.True(t, result.IsSettled, "%+v", result)
	t.Logf("%+v", result)
}
