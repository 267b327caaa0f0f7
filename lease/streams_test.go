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

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/lease"
)

// Each lock has a lease and a watch. If each had its own gRPC streams too, they would use up the connection's limit,
// and no renewal could be confirmed.
func TestStreams_MoreLocksThanStreamLimit(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	const (
		streamLimit = 10
		locks       = 25
		ttl         = 10 * time.Second
	)

	// A lock is held for longer than its grant can be trusted, so it needs renewals.
	holdForTTL := func(ctx context.Context, _ *lease.Lock) error {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(ttl):
			return nil
		}
	}

	for name, setUpAuth := range credentials {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxConcurrentStreams = streamLimit })
			client := cluster.Client(t, withDialOptions, setUpAuth(t, cluster))

			holders, ctx := errgroup.WithContext(harness.Context(t))
			for i := range locks {
				holders.Go(func() error {
					return lease.WithLock(ctx, client, fmt.Sprint("/tenants/", i), holdForTTL, &lease.LockOptions{LeaseTTL: ttl})
				})
			}

			require.NoError(t, holders.Wait())
		})
	}
}

// Callers may give up at any moment of their wait.
func TestStreams_AreNotLeakedByCanceledWaits(t *testing.T) {
	t.Parallel()

	for name, setUpAuth := range credentials {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			var openStreams atomic.Int64
			cluster := etcdtest.Start(t)
			client := cluster.Client(t, withDialOptions, setUpAuth(t, cluster), countOpenStreams(&openStreams))
			holdLockWithoutStreams(t, client)

			// A hundred callers give up, after 0 to 10 ms.
			for i := range 100 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*100*time.Microsecond)
				require.ErrorIs(t, lease.WithLock(ctx, client, lockKey, doNothing, nil), context.DeadlineExceeded)
				cancel()
			}

			// On a machine that stalls, a canceled watch may not be confirmed in time. Its gRPC stream ends with the next one.
			err := lease.WithLock(harness.Context(t), client, lockKey, doNothing, &lease.LockOptions{MaxWait: time.Second})
			require.ErrorIs(t, err, lease.ErrLocked)

			// They have left neither gRPC streams nor records behind.
			require.Eventually(t, func() bool { return openStreams.Load() == 0 }, harness.Timeout, 10*time.Millisecond)
			awaitQueueLength(t, client, 1)
		})
	}
}

// etcd's client keeps the gRPC stream of a watch that is canceled before etcd has confirmed it. Unless another watch
// uses that stream later, it stays open, and a node that shuts down waits for it.
func TestStreams_AreNotLeakedByUnconfirmedWatch(t *testing.T) {
	t.Parallel()

	// The caller gives up while its request is on the way to etcd.
	giveUps := make(chan context.CancelFunc, 1)
	beforeSending := func() {
		select {
		case giveUp := <-giveUps:
			giveUp()
			time.Sleep(20 * time.Millisecond) //nolint:forbidigo // This is the network's delay, not a wait for an event.
		default:
		}
	}

	var openStreams atomic.Int64
	client := etcdtest.Start(t).Client(t, withDialOptions, countOpenStreams(&openStreams), onStreamSend(beforeSending))
	watchAndGiveUp := func() {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		giveUps <- cancel
		for range etcdrpc.Watch(ctx, client, lockKey, clientv3.WithRev(1)) {
			t.Error("the watch of a missing key has a response")
		}
	}
	watchAndGiveUp()

	// The stream is closed. Watch waits only briefly for the confirmation, so if the machine has stalled, try again.
	require.Eventually(t, func() bool {
		isClosed := openStreams.Load() == 0
		if !isClosed {
			watchAndGiveUp()
		}

		return isClosed
	}, harness.Timeout, 100*time.Millisecond)
}

// credentials prepare an etcd for each kind of client, and return its configuration. A client with a password
// uses gRPC streams differently, both for renewals and for watches.
var credentials = map[string]func(*testing.T, *etcdtest.Cluster) func(*clientv3.Config){
	"no password": func(*testing.T, *etcdtest.Cluster) func(*clientv3.Config) {
		return func(*clientv3.Config) {}
	},
	"password": func(t *testing.T, cluster *etcdtest.Cluster) func(*clientv3.Config) {
		t.Helper()

		etcdtest.EnableAuth(t, cluster.Client(t), password)
		return asUser("root")
	},
}

func countOpenStreams(count *atomic.Int64) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
			options ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			count.Add(1)
			return open(ctx, desc, conn, method, append(options, grpc.OnFinish(func(error) { count.Add(-1) }))...)
		}))
	}
}

// holdLockWithoutStreams puts a holder's record on a lease that needs no renewal during the test.
func holdLockWithoutStreams(t *testing.T, client *clientv3.Client) {
	t.Helper()

	granted, err := client.Grant(harness.Context(t), 600)
	require.NoError(t, err)

	key := fmt.Sprintf("%s/%x", lockKey, int64(granted.ID))
	_, err = client.Put(harness.Context(t), key, "", clientv3.WithLease(granted.ID))
	require.NoError(t, err)
}

// onStreamSend calls before for each message that the client is about to send on a gRPC stream.
func onStreamSend(before func()) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
			options ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			stream, err := open(ctx, desc, conn, method, options...)
			if err != nil {
				return nil, err
			}

			return observedStream{ClientStream: stream, beforeSend: before}, nil
		}))
	}
}

type observedStream struct {
	grpc.ClientStream

	beforeSend func()
}

func (s observedStream) SendMsg(message any) error {
	s.beforeSend()
	return s.ClientStream.SendMsg(message)
}
