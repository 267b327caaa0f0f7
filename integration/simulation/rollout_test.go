package simulation

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
)

// Each partition moves once, except that the first new pod's partitions move twice. The rollout also replaces the
// planners.
func TestRollout_MovesMostPartitionsOnce(t *testing.T) {
	for name, size := range map[string]struct {
		pods    int
		streams []int
		extra   int // moves
	}{
		"32 partitions on 8 pods": {8, []int{32}, 4},
		"an odd number":           {5, []int{23}, 4},
		"fewer than pods":         {4, []int{2}, 1},
		"several streams":         {4, streamsOf(4, 3), 6},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, rand.Uint64(), size.streams, func(t *testing.T, f *fleet) {
				f.startAll(size.pods, 0, release{})
				f.wait(established)
				f.takeMoves()
				require.Equal(t, size.pods, f.roll(release{}))
				f.wait(30*time.Second + settled)
				f.requireEven("after the rollout")
				moves := f.takeMoves()
				t.Logf("%d moves", moves)
				require.LessOrEqual(t, moves, f.partitions()+size.extra)
				f.requireRest(2 * time.Minute)
			})
		})
	}
}

// The first pod of a rollout gets partitions, so it is not ready if its handlers fail.
func TestRollout_BadReleaseStopsAtFirstPod(t *testing.T) {
	simulateFleet(t, rand.Uint64(), []int{12}, func(t *testing.T, f *fleet) {
		f.startAll(3, 0, release{})
		f.wait(established)
		f.replaceOne(release{})
		f.wait(2 * time.Minute)
		require.Zero(t, f.roll(release{fails: true}))
	})
}

// replaceOne starts a pod, and then stops the oldest one.
func (f *fleet) replaceOne(r release) {
	f.start(r)
	f.wait(settled)
	f.stop(f.pods[0])
	f.wait(time.Second)
}

// Only after a replacement does a newcomer wait, and only if nothing else needs it.
func TestRollout_StandbyConditions(t *testing.T) {
	replace := func(f *fleet) { f.replaceOne(release{}) }
	for name, test := range map[string]struct {
		old, next balancer.Options
		before    func(f *fleet)
		waits     bool
	}{
		"after a replacement": {before: replace, waits: true},
		"a scale-up":          {before: func(f *fleet) { f.startAll(1, settled, release{}) }},
		"after a leave":       {before: func(f *fleet) { f.stop(f.pods[0]); f.wait(time.Second) }},
		"after a crash":       {before: func(f *fleet) { f.kill(f.pods[0]); f.wait(2 * fleetTTL) }},
		"two minutes later":   {before: func(f *fleet) { replace(f); f.wait(2*time.Minute + settled) }},
		"a canary":            {before: replace, next: balancer.Options{ProgramVersion: "2"}},
		"the new pod has crashed": {before: func(f *fleet) {
			replace(f)
			f.kill(f.pods[len(f.pods)-1])
			f.wait(2 * fleetTTL)
		}},
		"the others are full": {old: balancer.Options{Capacity: 2}, before: func(f *fleet) {
			f.replaceOne(release{Options: balancer.Options{Capacity: 2}})
		}},
		"a pin": {next: balancer.Options{OwnerID: "next"}, before: func(f *fleet) {
			replace(f)
			_, err := f.client.Put(f.t.Context(), "/tenure/v1/local/stream-0/billing/control/pin/0", `{"owner_id":"next"}`)
			require.NoError(f.t, err)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, rand.Uint64(), []int{12}, func(t *testing.T, f *fleet) {
				f.startAll(4, time.Second, release{Options: test.old})
				f.wait(established)
				test.before(f)
				next := f.start(release{Options: test.next})
				if test.waits {
					f.wait(29 * time.Second)
					require.Zero(t, f.counts()[next])
					require.NoError(t, next.members[0].Ready())
					assignment := f.etcd.Value("/tenure/v1/local/stream-0/billing/assignment/" + next.name)
					require.Contains(t, string(assignment), `"standby":true`)
				}
				f.wait(3 * time.Second)
				require.NotZero(t, f.counts()[next])
			})
		})
	}
}

// Members with a grace period keep their partitions when they restart, even while others are being replaced.
func TestRollout_MemberWithGraceDoesNotWait(t *testing.T) {
	simulateFleet(t, rand.Uint64(), []int{12}, func(t *testing.T, f *fleet) {
		static := release{Options: balancer.Options{OwnerID: "static", Grace: time.Minute}}
		f.startAll(3, 0, release{})
		p := f.start(static)
		f.wait(established)
		f.replaceOne(release{})
		f.takeMoves()
		f.stop(p)
		f.wait(settled)
		p = f.start(static)
		f.wait(time.Second)
		require.Equal(t, 3, f.counts()[p])
		require.Equal(t, 3, f.takeMoves())
	})
}
