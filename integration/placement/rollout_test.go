package placement

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each step of a rollout moves only what it must: the new pod's share when it joins, and the old pod's when it leaves.
// The rollout also replaces the planners.
func TestRollout_MovesTwoSharesPerPod(t *testing.T) {
	for name, size := range map[string]struct {
		pods    int
		streams []int
		limit   int // of moves: for each pod, a share rounded down and a share rounded up
	}{
		"32 partitions on 8 pods": {8, []int{32}, 8 * (3 + 4)},
		"an odd number":           {5, []int{23}, 5 * (3 + 4)},
		"fewer than pods":         {4, []int{2}, 4 * (0 + 1)},

		// Balancing across streams can add a move to a step.
		"several streams": {4, streamsOf(4, 3), 4 * (2 + 3 + 1)},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, rand.Uint64(), size.streams, func(t *testing.T, f *fleet) {
				f.startAll(size.pods, 0, release{})
				f.wait(settled)
				f.takeMoves()

				// All pods are replaced, one at a time.
				require.Equal(t, size.pods, f.roll(release{}))
				f.wait(settled)

				f.requireEven("after the rollout")
				moves := f.takeMoves()
				t.Logf("%d moves", moves)
				require.LessOrEqual(t, moves, size.limit)
				f.requireRest(2 * time.Minute)
			})
		})
	}
}

// Every new pod gets partitions, so it is not ready if its handlers fail.
func TestRollout_BadReleaseStopsAtFirstPod(t *testing.T) {
	simulateFleet(t, rand.Uint64(), []int{12}, func(t *testing.T, f *fleet) {
		f.startAll(3, 0, release{})
		f.wait(settled)

		// A good release has only just replaced the fleet when a bad one follows.
		require.Equal(t, 3, f.roll(release{}))
		require.Zero(t, f.roll(release{fails: true}), "good pods that were stopped")

		// The bad pod keeps its share until a rollback removes it. Then the good pods handle all partitions again.
		counts := f.counts()
		for _, good := range f.pods[:3] {
			require.Equal(t, 3, counts[good])
		}

		f.stop(f.pods[3])
		f.wait(settled)
		f.requireEven("after the rollback")
	})
}

// Pods that keep their names and have a grace get their own partitions back.
func TestRollout_WithGraceMovesNoPartition(t *testing.T) {
	simulateFleet(t, rand.Uint64(), []int{12}, func(t *testing.T, f *fleet) {
		static := func(name string) release {
			return release{OwnerID: name, Grace: time.Minute}
		}

		pods := []*pod{f.start(static("a")), f.start(static("b")), f.start(static("c"))}
		f.wait(settled)
		f.takeMoves()

		for _, old := range pods {
			// While a pod is away, no other one starts a handler for its partitions.
			f.stop(old)
			f.wait(settled)
			require.Zero(t, f.takeMoves())

			// Its successor starts exactly those.
			next := f.start(static(old.name))
			f.wait(time.Second)
			require.Equal(t, 4, f.counts()[next])
			require.Equal(t, 4, f.takeMoves())
		}
	})
}
