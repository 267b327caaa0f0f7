package recovery

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// These tests check G6's bounds in virtual time, where a busy machine excuses nothing. Timers, round trips and etcd's
// work count, but not the members' CPU time, which the tests with real processes cover.

func TestHandover_AfterJoinAndLeaveIsTimely(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It moves thousands of partitions.
	t.Parallel()

	for share, limit := range map[int]time.Duration{128: 100 * time.Millisecond, 1024: 250 * time.Millisecond} {
		forEachRole(t, share, func(t *testing.T, f *fleet, member int) {
			// The second member has taken its share from the first.
			f.requireHandoverWithin(limit)

			// One of them leaves, and the other takes over.
			f.leaves[member]()
			require.True(t, f.settle(1, time.Second).IsSettled)
			f.requireHandoverWithin(limit)
		})
	}
}

func TestHandover_AfterCrashIsTimely(t *testing.T) {
	t.Parallel()

	forEachRole(t, 512, func(t *testing.T, f *fleet, member int) {
		// To etcd and the other member, a connection that never returns is a crash.
		f.resetCounts()
		f.links[member].Refuse()
		defer f.links[member].Heal()

		result := f.settle(1, time.Second)
		require.True(t, result.IsSettled)
		require.Less(t, result.Time, f.options.LeaseTTL+time.Second)
		t.Logf("handled again %v after the crash", result.Time)
	})
}

// forEachRole runs a scenario for each of two members at rest, which have share partitions each.
func forEachRole(t *testing.T, share int, scenario func(t *testing.T, f *fleet, member int)) {
	t.Helper()

	for member, role := range []string{"planner", "other"} {
		t.Run(role+"_"+strconv.Itoa(share), func(t *testing.T) {
			t.Parallel()

			synctest.Test(t, func(t *testing.T) {
				capacity := etcdsim.Capacity{CPUs: 1, Sync: 2 * time.Millisecond}
				f := newFleet(t, size{members: 2, partitions: 2 * share}, capacity)
				defer f.stop()

				// The network is local, with a round trip of 1 ms.
				f.etcd.SetCapacity(capacity)
				f.delay = time.Millisecond / 2

				// The scenario begins at a random moment between two renewals.
				f.joinOneByOne()
				<-time.After(rand.N(f.options.LeaseTTL))

				scenario(t, f, member)
			})
		})
	}
}

// joinOneByOne starts each member once the previous ones are at rest, so the first is the planner.
func (f *fleet) joinOneByOne() {
	for i := range f.size.members {
		f.start(1)
		require.True(f.t, f.settle(i+1, time.Second).IsSettled, "member %d joins", i)
	}
}

// requireHandoverWithin limits the time from the last drain to the last start of a handler, in a settled fleet.
func (f *fleet) requireHandoverWithin(limit time.Duration) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()

	took := f.changedAt.Sub(f.returnedAt)
	require.Less(f.t, took, limit, "the time since the last drain")
	f.t.Logf("handled again %v after the last drain, limit %v", took, limit)
}
