package schedule

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// While the CPUs are saturated, every other call is withdrawn. That must not always be the retry.
func TestWithdraw_KeepsTurnOfRetry(t *testing.T) {
	f := newFeeder(2)
	f.feed("down")
	failed := f.Next(f.now, 1, 0)
	f.CountFailure(failed, errBroken, f.now)
	f.End(failed)

	f.feed("up")
	f.now = f.now.Add(time.Minute)
	withdrawn := f.Next(f.now, 1, 0)
	require.True(t, withdrawn.retry)
	f.Withdraw(withdrawn)

	require.True(t, f.Next(f.now, 1, 0).retry)
	require.False(t, f.Next(f.now, 1, 0).retry)
}
