package simulation

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/testkit"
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

// Random fleets settle after random joins, leaves, crashes, rollouts and faults, and end up balanced if their pods are
// identical. "make soak" simulates one fleet after another.
func TestSimulatedFleets(t *testing.T) {
	seed := rand.Uint64()
	duration := testkit.SoakDuration(t, 0)
	if only := os.Getenv(seedEnv); only != "" {
		var err error
		seed, err = strconv.ParseUint(only, 10, 64)
		require.NoError(t, err)
		duration = 0
	}
	fleets, began := 0, time.Now()
	for ; !t.Failed() && (fleets == 0 || time.Since(began) < duration); fleets, seed = fleets+1, seed+1 {
		random := rand.New(rand.NewPCG(seed, 3))
		streams := make([]int, 1+random.IntN(6))
		for i := range streams {
			streams[i] = 1 + random.IntN(12)
		}
		simulateFleet(t, seed, streams, func(t *testing.T, f *fleet) {
			var story []string
			defer func() {
				if t.Failed() {
					t.Logf("%s=%d, streams of %v: %s", seedEnv, seed, streams, strings.Join(story, ", "))
				}
			}()
			equal := f.random.IntN(3) > 0
			f.start(release{}) // Each stream has a member.
			for range 1 + f.random.IntN(4) {
				f.start(f.randomRelease(equal))
			}
			for range 2 + f.random.IntN(6) {
				f.wait(time.Duration(f.random.ExpFloat64() * float64(20*time.Second)))
				story = append(story, f.changeRandomly(equal))
			}
			f.start(release{})
			f.wait(2*fleetTTL + settled) // The leases of crashed pods expire.
			if f.requireHandled("in the end"); equal {
				f.requireEven("in the end")
			}
			f.requireRest(settled)
		})
	}
	t.Logf("%d fleets", fleets)
}

// randomRelease returns a program that may have a weight, and skip some streams.
func (f *fleet) randomRelease(equal bool) (r release) {
	if !equal {
		skipped := f.random.IntN(2 * len(f.streams))
		r.Weight, r.skips = 1+f.random.IntN(3), func(stream int) bool { return stream == skipped && stream > 0 }
	}
	return r
}

// changeRandomly changes the fleet or injects a fault, and returns a description.
func (f *fleet) changeRandomly(equal bool) string {
	p := f.anyPod()
	switch n := f.random.IntN(8); {
	case n == 0 && len(f.pods) > 1:
		f.stop(p)
		return "leave"
	case n == 1 && len(f.pods) > 1:
		f.kill(p)
		return "crash"
	case n == 2:
		f.roll(f.randomRelease(equal))
		return "rollout"
	case n == 3:
		f.etcd.MoveLeader(0)
		f.etcd.Compact()
		return "another leader"
	case n == 4:
		p.link.Refuse()
		f.wait(time.Duration(f.random.Int64N(int64(2 * fleetTTL))))
		p.link.Heal()
		return "outage of a pod"
	case n == 5:
		p.link.SilenceWatches()
		f.start(f.randomRelease(equal))
		f.wait(settled)
		p.link.Heal()
		p.link.Reset()
		return "join while watches are silent"
	}
	f.start(f.randomRelease(equal))
	return "join"
}
