package leaserpc

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestHedge_SparesSlowCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int64
		client, link := etcdsim.New(t, 1).Client(countCalls(&reads))

		etcd := New(client)
		defer etcd.Close()

		// requestsOf reads concurrently, as the attempts of a late renewal do, and returns how many requests that took.
		requestsOf := func(attempts int) int {
			var reading errgroup.Group
			for range attempts {
				reading.Go(func() error {
					_, _, err := etcd.Read(t.Context(), []clientv3.Op{clientv3.OpGet(testKey)}, 0)
					return err
				})
			}

			require.NoError(t, reading.Wait())
			return int(reads.Swap(0))
		}

		const copies = 3
		require.Equal(t, 1, requestsOf(1))

		// All requests become slow, which looks like a hung node at first. Only one attempt at a time has copies.
		link.Delay(time.Second)
		require.Equal(t, 5+copies, requestsOf(5))

		// That may have been a single stall, so the next renewal is still protected.
		require.Equal(t, 1+copies, requestsOf(1))

		// After two slow reads, the cluster counts as slow.
		require.Equal(t, 1, requestsOf(1))
		require.Equal(t, 5, requestsOf(5))

		// One quick response ends that.
		link.Heal()
		require.Equal(t, 1, requestsOf(1))
		link.Delay(time.Second)
		require.Equal(t, 1+copies, requestsOf(1))
	})
}

// countCalls counts a client's unary calls.
func countCalls(count *atomic.Int64) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			count.Add(1)
			return invoke(ctx, method, request, response, conn, options...)
		}))
	}
}
