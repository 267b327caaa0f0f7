package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Where the monotonic clock stops during a suspend, only a jump of the wall clock reveals the missing time.
func TestClock_CountsForwardWallClockJumps(t *testing.T) {
	for name, test := range map[string]struct{ monotonic, wall, want time.Duration }{
		"jump forward":   {monotonic: time.Second, wall: time.Hour, want: time.Hour},
		"jump back":      {monotonic: time.Second, wall: -time.Hour, want: time.Second},
		"slewing":        {monotonic: time.Second, wall: time.Second + clockStep, want: time.Second},
		"no time passes": {monotonic: 0, wall: 0, want: 0},
	} {
		require.Equal(t, test.want, elapsedBetween(test.monotonic, test.wall), name)
	}
}

// With a clock that stands still, trust would never expire.
func TestClock_Advances(t *testing.T) {
	for name, clock := range map[string]func() time.Duration{"machine": machineClock(), "wall": wallClock()} {
		began := time.Now()
		first := clock()
		for clock() == first {
			require.Less(t, time.Since(began), time.Minute, name)
		}

		require.Greater(t, clock(), first, name)
	}
}

// Time that passes on both the monotonic clock and the wall clock counts once.
func TestClock_MeasuresElapsedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := wallClock()
		elapse(time.Hour)
		require.Equal(t, time.Hour, clock())
	})
}

// Tests that simulate time supply their own clock.
func TestOptions_KeepGivenClock(t *testing.T) {
	options := &Options{Clock: func() time.Duration { return 42 }}

	filled, err := options.withDefaults(etcdtest.NewClient(t, etcdtest.Shared()))
	require.NoError(t, err)
	require.Equal(t, time.Duration(42), filled.Clock())
}

// Nil options mean the same as empty ones: a running clock, and the default key for confirming renewals.
func TestOptions_HaveDefaults(t *testing.T) {
	client := etcdtest.NewClient(t, etcdtest.Shared())

	for name, options := range map[string]*Options{"nil": nil, "empty": {}} {
		filled, err := options.withDefaults(client)
		require.NoError(t, err, name)
		require.Greater(t, filled.Clock(), 42*time.Nanosecond, name)
		require.Equal(t, defaultReadKey, filled.ReadKey, name)
	}
}
