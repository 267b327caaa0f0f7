package timelimit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A call blocks. Its caller waits for a while, others do not wait at all, and the number of dropped calls is reported
// when the first one returns.
func TestCalls_BlockedCallDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		resumed := make(chan int, 1)
		calls := NewCalls(time.Second, func(dropped int) { resumed <- dropped })
		began, blocked := time.Now(), make(chan struct{})
		calls.Do(func() { <-blocked })
		require.Equal(t, time.Second, time.Since(began))
		for range 3 {
			calls.Do(func() { t.Error("it was called") })
		}
		require.Equal(t, time.Second, time.Since(began))
		close(blocked)
		require.Equal(t, 3, <-resumed)
		called := false
		calls.Do(func() { called = true })
		require.True(t, called)
	})
}
