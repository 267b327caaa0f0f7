package placement

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// Summed over all streams, the pods' partition counts differ by at most one.
func TestStreams_BalanceAcrossPods(t *testing.T) {
	lag := func(context.Context, string, tenure.Position) (int64, error) { return 0, nil }
	byLoad := balancer.Options{Lag: lag, BalanceBy: balancer.ByLoad}
	for name, size := range map[string]struct {
		pods    int
		streams []int
		pause   time.Duration
		options balancer.Options
	}{
		"together":          {pods: 4, streams: streamsOf(3, 2)},
		"one by one":        {pods: 4, streams: streamsOf(3, 2), pause: 5 * time.Second},
		"single partitions": {pods: 4, streams: streamsOf(12, 1)},
		"different sizes":   {pods: 5, streams: []int{1, 3, 7, 12}, pause: time.Second},
		"by load":           {pods: 4, streams: streamsOf(3, 2), pause: 5 * time.Second, options: byLoad},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, rand.Uint64(), size.streams, func(_ *testing.T, f *fleet) {
				r := release{Options: size.options}
				f.startAll(size.pods, size.pause, r)
				f.wait(settled)
				f.requireEven("after the start")
				f.start(r)
				f.wait(settled)
				f.requireEven("after a join")
				f.stop(f.pods[0]) // It is probably the planner of several groups.
				f.wait(settled)
				f.requireEven("after a leave")
				f.kill(f.anyPod())
				f.wait(fleetTTL + settled)
				f.requireEven("after a crash")

				// New owners publish their first lag within 30 s.
				if size.options.Lag != nil {
					f.wait(30 * time.Second)
				}
				f.requireRest(30 * time.Second)
			})
		})
	}
}

// A pod that joins gets only its share, and the moves have a distinct reason.
func TestStreams_MovesHaveDistinctReason(t *testing.T) {
	simulateFleet(t, rand.Uint64(), streamsOf(6, 1), func(t *testing.T, f *fleet) {
		first := f.start(release{})
		f.wait(settled)
		f.takeMoves()
		f.start(release{})
		f.wait(settled)
		require.Equal(t, 3, f.takeMoves())
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Contains(t, slices.Collect(maps.Keys(f.reasons)),
			"reassigned from "+first.name+": to balance partitions across streams")
	})
}

// Another planner writes its tally all the time, so that no turn succeeds. Unowned partitions do not wait for one.
func TestStreams_UnownedPartitionsDoNotWaitForTurn(t *testing.T) {
	simulateFleet(t, rand.Uint64(), streamsOf(2, 6), func(t *testing.T, f *fleet) {
		f.startAll(3, time.Second, release{})
		f.wait(settled)
		granted, err := f.client.Grant(t.Context(), 60)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		tally := `{"pods":{"` + f.pods[0].name + `":0}}`
		for i := range 8 {
			f.running.Go(func() {
				for key := fmt.Sprint("/tenure/v1/*/*/billing/tally/local/busy-", i); ctx.Err() == nil; {
					_, _ = f.client.Put(ctx, key, tally, clientv3.WithLease(granted.ID)) // It fails at the end.
					f.wait(100 * time.Microsecond)
				}
			})
		}
		f.stop(f.pods[2])
		f.wait(100 * time.Millisecond)
		f.requireHandled("100 ms after a leave")
	})
}

// Tallies expire with their planners, so a stream that the pods no longer consume does not count.
func TestStreams_TallyExpiresWithPlanner(t *testing.T) {
	simulateFleet(t, rand.Uint64(), streamsOf(2, 1), func(t *testing.T, f *fleet) {
		tallies := func() int64 {
			found, err := f.client.Get(t.Context(), "/tenure/v1/*/*/billing/tally/", clientv3.WithPrefix())
			require.NoError(t, err)
			return found.Count
		}
		p := f.start(release{})
		f.wait(time.Second)
		require.EqualValues(t, 2, tallies())
		f.kill(p)
		f.wait(fleetTTL)
		require.Zero(t, tallies())
	})
}
