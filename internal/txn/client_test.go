package txn

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Members are unready while Err returns an error, so it must not outlast an outage. Nor may other requests hide it.
func TestAFailureLastsUntilTheFailingRequestSucceeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, began := NewClient(new(clientv3.Client), zap.NewNop()), time.Now()
		_, err := Retry(t.Context(), c, func(ctx context.Context) (bool, error) {
			if time.Since(began) < 3*warnInterval {
				return false, rpctypes.ErrNoLeader
			}
			_, err := Retry(ctx, c, func(context.Context) (bool, error) { return true, nil })
			require.NoError(t, err)
			require.ErrorIs(t, c.Err(), rpctypes.ErrNoLeader)
			return true, nil
		})
		require.NoError(t, err)
		require.NoError(t, c.Err())
	})
}
