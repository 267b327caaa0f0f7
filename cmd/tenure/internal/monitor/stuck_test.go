package monitor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// requireStuck checks the metric and the page.
func (f *fleet) requireStuck(partitions int) {
	f.t.Helper()
	group := f.lag.group()

	require.Equal(f.t, partitions, f.page.Groups.countStuck(group))
	require.Equal(f.t, partitions, f.page.Groups.live(group, f.page.Hubs.lagsOf(group), time.Now()).Summary.Stuck)
}

func TestStuck_LastsFromLimitUntilProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByOwners)
		f.warmUp()

		f.kill("a", "b")
		pass(4*time.Minute + 30*time.Second)
		f.requireStuck(0)

		pass(time.Minute)
		f.requireStuck(4)

		// A new owner alone is no progress.
		f.consume(takes(time.Minute), "c")
		pass(50 * time.Second)
		f.requireStuck(4)

		pass(30 * time.Second)
		f.requireStuck(0)
	})
}

func TestStuck_EndsIfIdleStreamGetsOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagUnknown)
		f.consume(takes(0), "a")
		pass(time.Minute)

		f.kill("a")
		pass(6 * time.Minute)
		f.requireStuck(4)

		// No event ever arrives, so no checkpoint advances.
		f.consume(takes(0), "b")
		pass(2 * time.Minute)
		f.requireStuck(0)
	})
}
