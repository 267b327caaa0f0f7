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

// The targets limit the outcome. They can be met without some of the mechanisms that spare a small etcd, so those have
// unit tests.
func TestRecovery_MeetsTargets(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // The medians take dozens of runs with a large fleet.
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
			requireMedianMeets(t, c, targets[name])
		})
	}
}

// requireMedianMeets repeats a case until it is clear whether most runs meet the target. Each run must settle.
//
// The members' jitter makes some runs miss. If one in six does, a median of three would fail one test in 14. So this is
// a sequential test, which ends when either outcome has a lead. At that rate, it takes three runs on average, and fails
// one test in 3,000. If half of the runs miss, it fails 29 % of the tests, and if four in five do, 94 %.
func requireMedianMeets(t *testing.T, c Case, target Result) {
	t.Helper()

	const (
		leadToPass = 2
		leadToFail = 5
	)

	var met, missed []Result
	for len(met)-len(missed) < leadToPass {
		result := c.Run(t)
		require.True(t, result.IsSettled, "%+v", result)

		if result.Time <= target.Time && result.Claims <= target.Claims {
			met = append(met, result)
		} else {
			missed = append(missed, result)
		}

		if len(missed)-len(met) >= leadToFail {
			t.Fatalf("want a median of at most %v and %v claims per partition, but %d of %d runs missed: %+v",
				target.Time, target.Claims, len(missed), len(met)+len(missed), missed)
		}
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
				for range testkit.Trials(t, 20) {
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
