package operatorcmd

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

var errThrottled = errors.New("com.microsoft:server-busy")

func TestSharedQuota_WaitsWhileOtherQueriesSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		notes := 0
		quota := newSharedQuota(func() { notes++ })
		began := time.Now()

		// The hub answers only one query a second, so the last one waits for over twice the limit.
		var answered atomic.Int64
		send := func() error {
			n := answered.Load()
			if time.Since(began) < time.Duration(n)*time.Second || !answered.CompareAndSwap(n, n+1) {
				return errThrottled
			}

			return nil
		}

		var queries errgroup.Group
		for range parallelRequests {
			queries.Go(func() error { return quota.query(t.Context(), send) })
		}

		require.NoError(t, queries.Wait())
		require.Greater(t, time.Since(began), 2*quotaWait)
		require.Equal(t, 1, notes)
	})
}

func TestSharedQuota_GivesUpIfNoQuerySucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()

		err := newSharedQuota(func() {}).query(t.Context(), func() error { return errThrottled })

		require.ErrorIs(t, err, errThrottled)
		require.InDelta(t, quotaWait, time.Since(began), float64(4*time.Second))
	})
}
