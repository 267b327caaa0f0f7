package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// The rate of a steady stream is steady. It does not depend on the interval of checkpoints or on the time of the first
// snapshot.
func TestRates_SteadyForSteadyStream(t *testing.T) {
	t.Parallel()
	const perSecond, step = 1000, 250 * time.Millisecond
	for _, every := range []time.Duration{step, time.Second, 15 * time.Second, 5 * time.Minute} {
		for _, first := range []time.Duration{0, every / 2, every - 1} {
			var r rates
			known := 0
			for at := first; at < first+10*every+time.Minute; at += step {
				written := int64(at/every) * int64(every/time.Millisecond) // a thousand a second are one a millisecond
				now := time.Unix(0, 0).Add(at)
				r.add(checkpointAt(written), now)
				rate := of(r, now)
				if at-first < 2*every+2*minSpan {
					continue // A rate needs two checkpoints.
				}
				require.InDelta(t, perSecond, rate, 0.3*perSecond, "a checkpoint every %v, looked at after %v", every, at)
				known++
			}
			require.Positive(t, known)
		}
	}
}

// of returns the rate of partition 0.
func of(r rates, now time.Time) float64 {
	if rate, known := r.all(now)["0"]; known {
		return rate
	}
	return UnknownRate
}

func checkpointAt(sequence int64) *groups.Snapshot {
	return &groups.Snapshot{Checkpoints: groups.TableOf(
		map[string]tenure.Checkpoint{"0": {Position: tenure.At(sequence)}})}
}

// A rate is unknown until there are two checkpoints, and 0 when there are no more. After a replay it starts again.
func TestRates_UnknownIdleAndReplayed(t *testing.T) {
	t.Parallel()
	var r rates
	at := func(seconds int) time.Time { return time.Unix(int64(seconds), 0) }
	take := func(seconds int, sequence int64) float64 {
		r.add(checkpointAt(sequence), at(seconds))
		return of(r, at(seconds))
	}
	require.Negative(t, of(r, at(0)))
	require.Negative(t, take(0, 5000), "the time of the first checkpoint is unknown")
	require.Negative(t, take(1, 6000))
	require.InDelta(t, 100, take(11, 7000), 1e-9)
	require.InDelta(t, 100, of(r, at(31)), 1e-9)
	require.Zero(t, of(r, at(32)))
	require.Negative(t, take(40, 0))
	require.InDelta(t, 7, take(50, 70), 1e-9)
	r.add(&groups.Snapshot{}, at(51))
	require.Negative(t, of(r, at(51)))
	require.Negative(t, take(60, 1000))
	require.InDelta(t, 1000, take(75, 16_000), 1e-9, "the first checkpoint is new")

	skipped := checkpointAt(90_000)
	skipped.Checkpoints.Put("0", tenure.Checkpoint{OwnerID: "ann@laptop", Position: tenure.At(90_000)})
	r.add(skipped, at(80))
	require.Negative(t, of(r, at(80)), "an operator has skipped events")

	require.Zero(t, rateSum{}.value())
	require.Negative(t, rateSum{}.plus(UnknownRate).plus(UnknownRate).value())
	require.InDelta(t, 3, rateSum{}.plus(UnknownRate).plus(1).plus(2).value(), 1e-9)
}

func TestRates_NoneForSparseNumbers(t *testing.T) {
	var r rates
	now := time.Now()
	for i := range int64(4) {
		s := checkpointAt(i << 30)
		s.Members = map[string]groups.MemberRecord{"a": {Sparse: true}}
		now = now.Add(5 * time.Second)
		r.add(s, now)
	}

	require.Empty(t, r.all(now))
}

func TestPerSecond_ShowsZeroOnlyForZero(t *testing.T) {
	t.Parallel()

	for rate, want := range map[float64]string{UnknownRate: "-", 0: "0", 0.01: "<0.1", 0.5: "0.5", 1234.5: "1,235"} {
		require.Equal(t, want, PerSecond(rate))
	}
}
