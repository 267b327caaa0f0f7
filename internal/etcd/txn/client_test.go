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

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/starvation"
)

// Members are unready while Err returns an error, so it must not outlast an outage. Nor may other requests hide it.
func TestErr_LastsUntilFailingRequestSucceeds(t *testing.T) {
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

// However often a request has been retried, the next attempt has time to reach etcd. Otherwise it would fail with its
// own deadline, which would hide the real cause and delay the recovery.
func TestRetry_KeepsCauseDuringLongFailure(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{rpctypes.ErrNoSpace, rpctypes.ErrTooManyRequests, rpctypes.ErrAuthFailed} {
		synctest.Test(t, func(t *testing.T) {
			c := NewClient(new(clientv3.Client), zap.NewNop())
			attempts := 0

			_, err := Retry(t.Context(), c, func(ctx context.Context) (bool, error) {
				attempts++
				require.NoError(t, ctx.Err(), "attempt %d", attempts)
				if attempts < 1000 {
					return false, cause
				}

				require.ErrorIs(t, c.Err(), cause)
				return true, nil
			})
			require.NoError(t, err)
		})
	}
}

// The caller gives up while an attempt is in flight. That attempt says nothing about etcd.
func TestRetry_KeepsCauseAtCallerDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := NewClient(new(clientv3.Client), zap.NewNop())
		ctx, cancel := context.WithTimeout(t.Context(), 4*warnInterval)
		defer cancel()
		deadline, _ := ctx.Deadline()

		_, err := Retry(ctx, c, func(ctx context.Context) (bool, error) {
			if time.Until(deadline) > 2*maxBackoff {
				return false, rpctypes.ErrNoSpace
			}

			<-ctx.Done()
			return false, ctx.Err()
		})

		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrNoSpace)
		require.NotErrorIs(t, err, tenure.ErrUnreachable)
		require.ErrorIs(t, c.Err(), tenure.ErrNoSpace)
	})
}

func TestRetry_ExplainsTimeoutsOfStarvedProcess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		measured := &starvation.Error{}
		c := NewClient(new(clientv3.Client), zap.NewNop())
		c.Starvation = func() error { return measured }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		_, err := Retry(ctx, c, func(ctx context.Context) (bool, error) {
			<-ctx.Done()
			return false, ctx.Err()
		})

		require.ErrorIs(t, err, measured)
		require.ErrorIs(t, c.Err(), measured)
		require.NotContains(t, c.Err().Error(), "etcd")
	})
}

// A call may take any time while its requests succeed. One that keeps failing ends it, with its cause.
func TestRetry_LimitsEachRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := NewClient(new(clientv3.Client), zap.NewNop())
		c.RequestLimit = time.Minute

		failFor := func(d time.Duration) error {
			began := time.Now()
			_, err := Retry(t.Context(), c, func(context.Context) (bool, error) {
				if time.Since(began) < d {
					return false, rpctypes.ErrNoSpace
				}

				return true, nil
			})

			return err
		}

		for range 3 {
			require.NoError(t, failFor(50*time.Second))
		}

		err := failFor(time.Hour)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrNoSpace)
	})
}
