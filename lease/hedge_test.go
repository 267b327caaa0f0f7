package lease

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestHedge_KeepsTrustWhileNodesHang(t *testing.T) {
	t.Parallel()

	for _, cluster := range []struct{ hung, nodes int }{{1, 2}, {1, 3}, {2, 5}} {
		for _, ttl := range []time.Duration{2 * time.Second, 10 * time.Second} {
			synctest.Test(t, func(t *testing.T) {
				client := &unluckyClient{nodes: cluster.nodes}
				term := startSimulatedTerm(t, ttl, client.intercept)
				awaitRenewal(t, term)

				// From now on, each keepalive and each read goes to a hung node first.
				client.hung.Store(int64(cluster.hung))
				defer client.hung.Store(0)

				<-time.After(time.Minute)
				require.NoError(t, term.Err(), "%+v, TTL %v", cluster, ttl)
			})
		}
	}
}

func TestHedge_WaitsWhileLeaseCanAffordIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var latency, reads atomic.Int64
		term := startSimulatedTerm(t, 10*time.Second, interceptCalls(func(_ context.Context, call unaryCall) error {
			reads.Add(1)
			<-time.After(time.Duration(latency.Load()))

			return call.send()
		}))
		awaitRenewal(t, term)

		// etcd suddenly takes hundreds of times as long, which is still no danger to the lease.
		latency.Store(int64(700 * time.Millisecond))
		reads.Store(0)

		awaitRenewal(t, term)
		require.EqualValues(t, 1, reads.Load())

		latency.Store(0)
	})
}

func TestHedge_HurriesWhenLittleTrustIsLeft(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isElecting atomic.Bool
		client := &unluckyClient{nodes: 3}
		term := startSimulatedTerm(t, 10*time.Second, func(config *clientv3.Config) {
			interceptCalls(func(_ context.Context, call unaryCall) error {
				if isElecting.Load() {
					return errors.New("no leader")
				}

				return call.send()
			})(config)
			client.intercept(config)
		})
		awaitRenewal(t, term)

		// An election uses up most of the trust.
		isElecting.Store(true)
		<-time.After(term.Remaining() - 1600*time.Millisecond)

		// The old leader still hangs. The keepalive and the read cannot each wait for a twelfth of the TTL.
		client.hung.Store(1)
		defer client.hung.Store(0)
		isElecting.Store(false)

		<-time.After(time.Minute)
		require.NoError(t, term.Err())
	})
}

func TestHedge_HurriesAfterLateKeepAlive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// During an election, keepalives wait instead of failing. Afterwards they are answered in order.
		var waiting atomic.Int64
		elected := make(chan struct{})
		awaitLeader := func() error {
			place := waiting.Add(1)
			<-elected
			<-time.After(time.Duration(place) * time.Millisecond)

			return t.Context().Err()
		}

		client := &unluckyClient{nodes: 3}
		term := startSimulatedTerm(t, 10*time.Second, func(config *clientv3.Config) {
			client.interceptUnary(config)
			config.DialOptions = append(config.DialOptions, grpc.WithChainStreamInterceptor(func(
				ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
				options ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				stream, err := open(ctx, desc, conn, method, options...)
				return streamToNode{ClientStream: stream, awaitNode: awaitLeader}, err
			}))
		})

		// The renewal began with plenty of trust, but little is left when its read goes to the old leader.
		<-time.After(term.Remaining() - 700*time.Millisecond)
		client.hung.Store(1)
		defer client.hung.Store(0)
		close(elected)

		<-time.After(time.Minute)
		require.NoError(t, term.Err())
	})
}

// startSimulatedTerm starts a keeper on a simulated etcd, and returns its first term.
func startSimulatedTerm(t *testing.T, ttl time.Duration, change func(*clientv3.Config)) *Term {
	t.Helper()

	client, _ := etcdsim.New(t, 1).Client(change)
	keeper, err := NewKeeper(t.Context(), client, &Options{TTL: ttl, Clock: testkit.Clock(), Logger: zaptest.NewLogger(t)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, keeper.Close(context.Background())) })

	return awaitTerm(t, keeper)
}

// unluckyClient uses its nodes round-robin, with the worst luck: whenever time passes, the process's other requests
// advance the rotation to the first node.
type unluckyClient struct {
	nodes int
	hung  atomic.Int64 // how many of the first nodes do not respond

	mu       sync.Mutex
	next     int
	pickedAt time.Time
}

func (c *unluckyClient) pick() (node int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if time.Since(c.pickedAt) > 0 {
		c.next = 0
	}

	node = c.next % c.nodes
	c.next++
	c.pickedAt = time.Now()

	return node
}

// awaitNode blocks until ctx is canceled if the node hangs.
func (c *unluckyClient) awaitNode(ctx context.Context, node int) error {
	if node < int(c.hung.Load()) {
		<-ctx.Done()
	}

	return status.FromContextError(ctx.Err()).Err()
}

func (c *unluckyClient) interceptUnary(config *clientv3.Config) {
	interceptCalls(func(ctx context.Context, call unaryCall) error {
		if err := c.awaitNode(ctx, c.pick()); err != nil {
			return err
		}

		return call.send()
	})(config)
}

func (c *unluckyClient) intercept(config *clientv3.Config) {
	c.interceptUnary(config)

	config.DialOptions = append(config.DialOptions, grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		node := c.pick()
		stream, err := open(ctx, desc, conn, method, options...)

		return streamToNode{ClientStream: stream, awaitNode: func() error { return c.awaitNode(ctx, node) }}, err
	}))
}

// streamToNode is a gRPC stream, which stays on its node.
type streamToNode struct {
	grpc.ClientStream

	awaitNode func() error
}

func (s streamToNode) SendMsg(message any) error {
	if err := s.awaitNode(); err != nil {
		return err
	}

	return s.ClientStream.SendMsg(message)
}
