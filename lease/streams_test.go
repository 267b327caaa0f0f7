package lease_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/etcdrpc"
	"github.com/tenure-go/tenure/lease"
)

// withAndWithoutPassword runs a test with clients that count their open streams.
func withAndWithoutPassword(
	t *testing.T, option etcdtest.Option, test func(t *testing.T, client *clientv3.Client, streams *atomic.Int64),
) {
	t.Helper()
	t.Parallel()
	for _, password := range []string{"", "secret"} {
		t.Run("password="+password, func(t *testing.T) {
			t.Parallel()
			cluster := etcdtest.Start(t, option)
			if password != "" {
				etcdtest.EnableAuth(t, cluster.Client(t), password)
			}
			var streams atomic.Int64
			count := grpc.WithChainStreamInterceptor(func(
				ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
				options ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				streams.Add(1)
				return open(ctx, desc, conn, method, append(options, grpc.OnFinish(func(error) { streams.Add(-1) }))...)
			})
			test(t, cluster.Client(t, func(cfg *clientv3.Config) {
				cfg.DialOptions = append(lease.DialOptions(), count)
				if password != "" {
					cfg.Username, cfg.Password = "root", password
				}
			}), &streams)
		})
	}
}

// Each lock has a lease and a watch, and is held for longer than its first grant can be trusted.
func TestStreams_MoreLocksThanStreamLimit(t *testing.T) {
	const limit, locks, ttl = 10, 25, 10 * time.Second
	limited := func(cfg *embed.Config) { cfg.MaxConcurrentStreams = limit }
	withAndWithoutPassword(t, limited, func(t *testing.T, client *clientv3.Client, _ *atomic.Int64) {
		holders, ctx := errgroup.WithContext(soon(t))
		for i := range locks {
			holders.Go(func() error {
				return lease.WithLock(ctx, client, fmt.Sprint("/tenants/", i), func(ctx context.Context, _ *lease.Lock) error {
					select {
					case <-ctx.Done():
						return context.Cause(ctx)
					case <-time.After(ttl):
						return nil
					}
				}, &lease.LockOptions{LeaseTTL: ttl})
			})
		}
		require.NoError(t, holders.Wait())
	})
}

// Callers give up at any moment of their wait. etcd's client keeps the stream of a watch that is canceled too early.
func TestStreams_AreNotLeakedByCanceledWaits(t *testing.T) {
	withAndWithoutPassword(t, func(*embed.Config) {}, func(t *testing.T, client *clientv3.Client, streams *atomic.Int64) {
		granted, err := client.Grant(soon(t), 600) // The holder has no streams.
		require.NoError(t, err)
		_, err = client.Put(soon(t), fmt.Sprintf("%s/%x", lockKey, int64(granted.ID)), "", clientv3.WithLease(granted.ID))
		require.NoError(t, err)
		for i := range 100 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*100*time.Microsecond)
			require.ErrorIs(t, lease.WithLock(ctx, client, lockKey, nothing, nil), context.DeadlineExceeded)
			for range etcdrpc.Watch(ctx, client, lockKey, clientv3.WithRev(1)) {
				t.Error("a response after the cancellation")
			}
			cancel()
		}
		// On a machine that stalls, a canceled watch may not be confirmed in time. Its stream ends with the next one.
		require.ErrorIs(t, lease.WithLock(soon(t), client, lockKey, nothing, &lease.LockOptions{MaxWait: time.Second}),
			lease.ErrLocked)
		require.Eventually(t, func() bool { return streams.Load() == 0 }, testTimeout, 10*time.Millisecond)
		awaitWaiters(t, client, 1)
	})
}
