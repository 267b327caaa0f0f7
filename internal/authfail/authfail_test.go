package authfail_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/authfail"
)

func TestLog_ReportsOnlyPersistentRejections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log authfail.Log
		wrong := errors.New("the password is wrong")
		sleep := func(d time.Duration) { <-time.After(d) }

		first := time.Now()
		log.Rejected("the lease", errors.New("an older one"))
		sleep(authfail.Limit - time.Second)
		log.Rejected("the lease", wrong)
		require.NoError(t, log.Err(), "the limit is not reached")
		sleep(time.Hour)
		require.NoError(t, log.Err(), "time without a response does not count")
		log.Rejected("reading Event Hubs", wrong)
		log.Rejected("the lease", wrong)
		require.ErrorIs(t, log.Err(), wrong)
		require.ErrorContains(t, log.Err(), "the lease has been refused since "+first.Format(time.RFC3339))
		require.NotContains(t, log.Err().Error(), "reading Event Hubs")

		log.Accepted("reading Event Hubs")
		require.Error(t, log.Err())
		log.Accepted("the lease")
		require.NoError(t, log.Err())
		log.Rejected("the lease", wrong)
		require.NoError(t, log.Err(), "the time starts again after an accepted request")
	})
}
