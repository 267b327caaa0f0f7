package failure

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A handler that fails soon after each checkpoint is restarted with growing delays, because each start is a claim. One
// that has worked for 15 s is restarted soon, and so is one without checkpoints that has run for a minute.
func TestPolicy_RestartBackoff(t *testing.T) {
	t.Parallel()
	policy := Policy{FirstDelay: time.Second, LastDelay: time.Minute, Origin: time.Now()}
	var h History
	progress := true
	fail := func(lasted time.Duration) time.Duration {
		now := time.Now()
		return policy.Failed(&h, Outcome{Began: now.Add(-lasted), Progressed: progress}, now)
	}
	for _, atLeast := range []float64{0, 1, 2, 4, 8, 16, 30, 30} {
		wait := fail(time.Second)
		require.Greater(t, wait.Seconds(), atLeast/2)
		require.LessOrEqual(t, wait, policy.LastDelay)
	}
	require.Equal(t, 8, h.Count)
	require.LessOrEqual(t, fail(policy.LastDelay/4), policy.FirstDelay)
	require.Equal(t, 1, h.Count)

	progress = false
	for range 4 {
		fail(policy.LastDelay / 4)
	}
	require.Equal(t, 5, h.Count)
	require.LessOrEqual(t, fail(policy.LastDelay), policy.FirstDelay)
	require.Equal(t, 1, h.Count)
	fail(24 * time.Hour)
	require.Equal(t, 1, h.Count, "it fails once a day")
}

// A thousand handlers fail within a second, and then again right after each restart.
func TestPolicy_AlignsRestarts(t *testing.T) {
	t.Parallel()
	policy := Policy{FirstDelay: time.Second, LastDelay: time.Minute, Origin: time.Unix(0, 0)}
	delays := []float64{1, 2, 4, 8, 16, 32, 60, 60}

	restarts := make(map[time.Time]bool)
	for i := range 1000 {
		var h History
		now := policy.Origin.Add(time.Duration(i) * time.Millisecond)

		for _, seconds := range delays {
			delay := policy.Delay(&h, now)
			require.Greater(t, delay.Seconds(), seconds/2)
			require.LessOrEqual(t, delay.Seconds(), seconds)

			restarts[now.Add(delay)] = true
			now = now.Add(delay + time.Duration(i)*time.Microsecond)
		}
	}

	require.LessOrEqual(t, len(restarts), 10*len(delays))
}
