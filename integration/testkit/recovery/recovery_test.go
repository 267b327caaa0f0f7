package recovery

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestRecovery_MeetsTargets(t *testing.T) {
	t.Parallel()

	// The limits of claims on a small etcd are higher, because claims are resent there.
	targets := map[string]Result{
		"cold":      {Time: 1500 * time.Millisecond, Claims: 1},
		"first":     {Time: 3 * time.Second, Claims: 2.1},
		"pause":     {Time: 1500 * time.Millisecond, Claims: 1.1},
		"cut":       {Time: 3 * time.Second, Claims: 1.1},
		"overload":  {Time: 30 * time.Second, Claims: 1.5},
		"restart":   {Time: 30 * time.Second, Claims: 2},
		"slow_disk": {Time: 6 * time.Second, Claims: 1.1},
	}

	for name, c := range Cases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			target := targets[name]

			// Each run must settle. But up to one in five misses a target because of the members' jitter, for example if the
			// last ones return after the planner has stopped waiting. Without one of the mechanisms, all runs miss.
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

// This is the advice of docs/scaling.md.
func TestRecovery_MoreCPUEndsCollapse(t *testing.T) {
	t.Parallel()

	collapseAndAddCPU := func(f *fleet) {
		pause(f)
		require.False(f.t, f.settle(members, 0).IsSettled, "the fleet is beyond the edge")

		f.resetCounts()
		f.etcd.SetCapacity(etcdsim.Capacity{CPUs: 0.25 / scale, Sync: f.capacity.Sync})
	}

	result := Case{play: collapseAndAddCPU, CPUs: 0.05}.Run(t)
	require.True(t, result.IsSettled, "%+v", result)
	t.Logf("%+v", result)
}
