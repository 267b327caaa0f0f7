package lease

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestDefaultTTL_FollowsElectionTimeout(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		heartbeatMs, electionMs uint
		given, want             time.Duration
	}{
		"short":         {heartbeatMs: 10, electionMs: 100, want: 10 * time.Second},
		"default":       {heartbeatMs: 100, electionMs: 1000, want: 10 * time.Second},
		"long":          {heartbeatMs: 1000, electionMs: 5000, want: 35 * time.Second},
		"with some TTL": {heartbeatMs: 1000, electionMs: 5000, given: 12 * time.Second, want: 12 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			etcd := etcdtest.Start(t, func(c *embed.Config) { c.TickMs, c.ElectionMs = test.heartbeatMs, test.electionMs })
			core, logs := observer.New(zap.InfoLevel)
			k, err := NewKeeper(soon(t), etcd.Client(t), &Options{TTL: test.given, Logger: zap.New(core)})
			require.NoError(t, err)
			require.Equal(t, test.want, k.TTL())
			require.Equal(t, test.want, requireTerm(t, k).TTL())
			require.NoError(t, k.Close(soon(t)))
			logged := logs.FilterMessage("using the default lease TTL").FilterField(zap.Duration("ttl", test.want))
			require.Equal(t, test.given == 0, logged.Len() == 1)
		})
	}
}

// Each lock has its own keeper. Only the first one of a client pays for the default TTL.
func TestDefaultTTL_IsProbedOncePerClient(t *testing.T) {
	t.Parallel()
	var probes atomic.Int64
	client := etcdtest.Start(t).Client(t, func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			err := invoke(ctx, method, request, answer, conn, options...)
			if grant, ok := request.(*pb.LeaseGrantRequest); ok && grant.GetTTL() == 1 && err == nil {
				probes.Add(1)
			}
			return err
		}))
	})
	for range 3 {
		require.NoError(t, WithLock(soon(t), client, "/lock", func(context.Context, *Lock) error { return nil }, nil))
	}
	require.EqualValues(t, 1, probes.Load())

	require.NoError(t, client.Close())
	require.Eventually(t, func() bool {
		clients.Lock()
		defer clients.Unlock()
		return clients.shortestTTLs[client] == 0
	}, testTimeout, time.Millisecond, "a closed client is forgotten")
}
