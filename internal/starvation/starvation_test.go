package starvation

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

const ttl = 10 * time.Second

func TestMeter_JudgesByTimeWaited(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name     string
		waits    []time.Duration // of consecutive probes, repeated
		runQueue int
		starved  bool
	}{
		{"idle", []time.Duration{0}, 0, false},
		{"moderately busy", []time.Duration{200 * time.Millisecond}, 20, false},
		{"long queue of short calls", []time.Duration{10 * time.Millisecond}, 5000, false},
		{"occasional hiccup", []time.Duration{0, 0, 0, 0, 0, 0, 0, 0, 0, time.Second}, 100, false},
		{"recovered", []time.Duration{time.Minute, 0, 0, 0, 0, 0, 0, 0}, 300, false},
		{"long queue of long calls", []time.Duration{time.Second}, 100, true},
		{"throttled", []time.Duration{500 * time.Millisecond}, 2, true},
		{"paused", []time.Duration{0, time.Minute}, 0, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			const sleep = ttl / sleepDivisor
			m := &Meter{ttl: ttl, probes: []probe{{due: time.Now().Add(sleep)}}}

			for range 20 {
				for _, wait := range test.waits {
					<-time.After(sleep + wait)
					m.noteRunQueue(test.runQueue)
					m.endProbe(sleep)
				}
			}

			require.Equal(t, test.starved, m.Err() != nil, test.name)
		})
	}
}

func TestMeter_CountsProbeThatStillWaits(t *testing.T) {
	t.Parallel()
	m := &Meter{ttl: ttl, probes: []probe{{due: time.Now().Add(-time.Minute)}}}

	require.ErrorContains(t, m.Err(), "for 5s of the last 5s")
	require.ErrorIs(t, m.Err(), tenure.ErrUnreachable)
	require.NotContains(t, m.Err().Error(), "etcd")
}

func TestMeter_FindsNothingInVirtualTimeOrAfterRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var m Meter
		go m.Run(ctx, ttl)

		for range 120 {
			require.NoError(t, m.Err())
			<-time.After(time.Second)
		}
	})
}

func TestExplain_ReplacesOnlyTimeouts(t *testing.T) {
	t.Parallel()
	measured := &Error{}
	starved := func() error { return measured }

	require.ErrorIs(t, Explain(context.DeadlineExceeded, starved), measured)
	require.Equal(t, tenure.ErrNoSpace, Explain(tenure.ErrNoSpace, starved))
	require.Equal(t, context.DeadlineExceeded, Explain(context.DeadlineExceeded, new(Meter).Err))
}
