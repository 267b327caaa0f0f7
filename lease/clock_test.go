package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestClock_CountsForwardWallClockJumps(t *testing.T) {
	require.Equal(t, time.Hour, elapsedBetween(time.Second, time.Hour))
	require.Equal(t, time.Second, elapsedBetween(time.Second, -time.Hour))
	require.Equal(t, time.Second, elapsedBetween(time.Second, time.Second+clockStep))
	require.Equal(t, time.Duration(0), elapsedBetween(0, 0))
}

func TestClock_Advances(t *testing.T) {
	for _, clock := range []func() time.Duration{machineClock(), wallClock()} {
		start, first := time.Now(), clock()
		for clock() == first {
			require.Less(t, time.Since(start), time.Minute)
		}
		require.Greater(t, clock(), first)
	}
	synctest.Test(t, func(t *testing.T) {
		clock := wallClock()
		<-time.After(time.Hour)
		require.Equal(t, time.Hour, clock())
	})
}

func TestOptions_Clock(t *testing.T) {
	client := etcdtest.NewClient(t, etcdtest.Shared())

	given, err := (&Options{Clock: func() time.Duration { return 42 }}).withDefaults(client)
	require.NoError(t, err)
	require.Equal(t, time.Duration(42), given.Clock())

	defaults, err := new(Options).withDefaults(client)
	require.NoError(t, err)
	require.Greater(t, defaults.Clock(), time.Duration(42))
}
