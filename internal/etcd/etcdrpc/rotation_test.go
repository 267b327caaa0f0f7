package etcdrpc

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/tenure-go/tenure/internal/retry"
)

// These tests have etcd's real client and gRPC's real balancer, so they fail if a new release of gRPC no longer tells
// credentials which connection it has picked.

// memoryNode is a gRPC server that responds to transactions.
type memoryNode struct {
	pb.UnimplementedKVServer

	server   *grpc.Server
	listener *bufconn.Listener

	holds, rejects atomic.Bool
	delay          atomic.Int64 // of each response, in nanoseconds
	requests       atomic.Int32
}

func (n *memoryNode) Txn(ctx context.Context, _ *pb.TxnRequest) (*pb.TxnResponse, error) {
	n.requests.Add(1)

	switch {
	case n.rejects.Load():
		return nil, rpctypes.ErrGRPCNoLeader
	case n.holds.Load():
		<-ctx.Done()
		return nil, ctx.Err()
	}

	return &pb.TxnResponse{}, retry.Sleep(ctx, time.Duration(n.delay.Load()))
}

// addressedConn gives an in-memory connection the address of its node.
type addressedConn struct {
	net.Conn

	address netip.AddrPort
}

func (c addressedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.address) }

// withNodes runs a test in virtual time, with a client that has used each of three nodes.
func withNodes(t *testing.T, test func(t *testing.T, client *clientv3.Client, nodes []*memoryNode)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		var nodes []*memoryNode
		var endpoints []string
		for i := range 3 {
			n := &memoryNode{server: grpc.NewServer(), listener: bufconn.Listen(1 << 16)}
			pb.RegisterKVServer(n.server, n)

			go func() { _ = n.server.Serve(n.listener) }()
			t.Cleanup(n.server.Stop)

			nodes = append(nodes, n)
			endpoints = append(endpoints, fmt.Sprint("127.0.0.1:", i))
		}

		dial := func(ctx context.Context, text string) (net.Conn, error) {
			address := netip.MustParseAddrPort(text)
			conn, err := nodes[address.Port()].listener.DialContext(ctx)

			return addressedConn{Conn: conn, address: address}, err
		}

		client, err := clientv3.New(clientv3.Config{
			Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: append(DialOptions(), grpc.WithContextDialer(dial)),
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })

		client.ActiveConnection().Connect()
		synctest.Wait()
		require.Zero(t, countFailures(t, client, 3))

		test(t, client, nodes)
	})
}

// countFailures sends transactions one after the other, each with a timeout of a second.
func countFailures(t *testing.T, client *clientv3.Client, requests int) (failures int) {
	t.Helper()

	for range requests {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if _, err := client.Txn(ctx).Commit(); err != nil {
			failures++
		}
		cancel()
	}

	return failures
}

func TestRotation_SkipsNodeThatHasHeldRequest(t *testing.T) {
	withNodes(t, func(t *testing.T, client *clientv3.Client, nodes []*memoryNode) {
		// Only one request is held, and none is sent twice.
		nodes[0].holds.Store(true)
		require.Equal(t, 1, countFailures(t, client, 31))
		require.EqualValues(t, 16, nodes[1].requests.Load())
		require.EqualValues(t, 16, nodes[2].requests.Load())

		// The node gets another chance, and is still sick.
		<-time.After(suspectFor)
		require.Equal(t, 1, countFailures(t, client, 30))

		// At its next chance it has recovered, and gets its share again.
		nodes[0].holds.Store(false)
		<-time.After(suspectFor)
		require.Zero(t, countFailures(t, client, 30))
		require.EqualValues(t, 13, nodes[0].requests.Load())
	})
}

func TestRotation_SkipsNodeThatHasRejectedRequest(t *testing.T) {
	withNodes(t, func(t *testing.T, client *clientv3.Client, nodes []*memoryNode) {
		nodes[0].rejects.Store(true)
		require.Equal(t, 1, countFailures(t, client, 30))
	})
}

func TestRotation_SkipsNoNodeForSlowLink(t *testing.T) {
	withNodes(t, func(t *testing.T, client *clientv3.Client, nodes []*memoryNode) {
		for _, n := range nodes {
			n.delay.Store(int64(400 * time.Millisecond))
		}
		require.Zero(t, countFailures(t, client, 3))

		// A request is canceled just before its response, as if a copy had overtaken it.
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(399*time.Millisecond, cancel)
		_, err := client.Txn(ctx).Commit()
		require.ErrorIs(t, err, context.Canceled)

		// Each node keeps its turn.
		require.Zero(t, countFailures(t, client, 29))
		for _, n := range nodes {
			require.EqualValues(t, 12, n.requests.Load())
		}
	})
}

// During an election, all nodes reject requests. Afterwards, only the former leader does.
func TestRotation_SkipsNoMajority(t *testing.T) {
	withNodes(t, func(t *testing.T, client *clientv3.Client, nodes []*memoryNode) {
		for _, n := range nodes {
			n.rejects.Store(true)
		}

		require.Equal(t, 30, countFailures(t, client, 30))
		for _, n := range nodes {
			require.InDelta(t, 11, n.requests.Load(), 1)
		}

		// The first node that has a leader again does not get all requests.
		nodes[1].rejects.Store(false)
		require.Equal(t, 20, countFailures(t, client, 30))

		nodes[2].rejects.Store(false)
		require.LessOrEqual(t, countFailures(t, client, 30), 1)
	})
}

func TestRotation_UsesSuspectIfNoOtherNodeIsConnected(t *testing.T) {
	withNodes(t, func(t *testing.T, client *clientv3.Client, nodes []*memoryNode) {
		nodes[0].rejects.Store(true)
		require.Equal(t, 1, countFailures(t, client, 3))
		nodes[0].rejects.Store(false)

		nodes[1].server.Stop()
		nodes[2].server.Stop()
		synctest.Wait()

		require.Zero(t, countFailures(t, client, 3))
	})
}
