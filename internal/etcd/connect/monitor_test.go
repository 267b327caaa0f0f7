package connect

import (
	"context"
	"crypto/tls"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestUsableEndpoints_FollowNodes(t *testing.T) {
	t.Parallel()
	const ours, foreign = 1, 2

	// The process has started with the nodes 10 and 11, at the addresses a and b.
	conn := &Connection{settings: Settings{Endpoints: []string{"a", "b"}}}
	conn.pin.set(nil, &pb.ResponseHeader{ClusterId: ours})
	m := &monitor{
		conn:       conn,
		advertised: []string{"a", "b"},
		voters:     []uint64{10, 11},
		nodeAt:     map[string]uint64{"a": 10, "b": 11},
	}

	inUse := m.conn.settings.Endpoints
	requireUsable := func(clusters map[string]uint64, want ...string) {
		t.Helper()

		headers := make(map[string]*pb.ResponseHeader)
		for endpoint, id := range clusters {
			headers[endpoint] = &pb.ResponseHeader{ClusterId: id}
		}

		inUse = m.usableEndpoints(headers, inUse)
		require.Equal(t, want, inUse)
	}

	// A node that is down may come back.
	requireUsable(map[string]uint64{"b": ours}, "a", "b")

	// It is replaced. Until the new node has responded elsewhere, it may appear at the old address.
	m.advertised = []string{"b", "c"}
	m.voters = []uint64{11, 12}
	requireUsable(map[string]uint64{"b": ours}, "a", "b")

	m.nodeAt["c"] = 12
	requireUsable(map[string]uint64{"b": ours, "c": ours}, "b", "c")

	// The new node also stays in use while it restarts, but not if another cluster takes its address.
	requireUsable(map[string]uint64{"b": ours}, "b", "c")
	requireUsable(map[string]uint64{"b": ours, "c": foreign}, "b")
	requireUsable(map[string]uint64{"b": ours}, "b")

	// The first address leads to our cluster again.
	requireUsable(map[string]uint64{"a": ours, "b": ours, "c": ours}, "a", "b")
}

func TestChooseEndpoints_KeepsDiscoveredOneAfterRestore(t *testing.T) {
	t.Parallel()

	// The process has outlived its configured endpoint, and uses one that it has discovered.
	gone := "http://" + etcdtest.FreeAddress(t)
	discovered := etcdtest.Start(t).Node(0).Endpoint()
	client := etcdtest.NewClient(t, []string{discovered})

	// A restore has changed the ID of the cluster there, and has raised its revision.
	conn := &Connection{Client: client, settings: Settings{Endpoints: []string{gone}}, log: zap.NewNop()}
	conn.pin.set(client.ActiveConnection(), &pb.ResponseHeader{ClusterId: 1, Revision: -1_000_000_000})
	m := &monitor{conn: conn, advertised: []string{discovered}, nodeAt: make(map[string]uint64)}

	for range 2 {
		m.chooseEndpoints(t.Context())
		require.Contains(t, client.Endpoints(), discovered)
	}
}

// A single node is replaced, and then again before the monitor has listed its successor's nodes.
func TestFollowSuccessor_NeedsNoListingOfSingleNode(t *testing.T) {
	t.Parallel()

	endpoints := []string{"127.0.0.1:1"}
	client := etcdtest.NewClient(t, endpoints)
	conn := &Connection{Client: client, settings: Settings{Endpoints: endpoints}, log: zap.NewNop()}
	conn.pin.set(nil, &pb.ResponseHeader{ClusterId: 1, MemberId: 10})
	m := &monitor{conn: conn, wasListed: true, nodeAt: map[string]uint64{endpoints[0]: 10}}
	next := map[string]*pb.ResponseHeader{endpoints[0]: {ClusterId: 2, MemberId: 20}}

	require.True(t, m.followSuccessor(next))

	// If two nodes of that cluster have responded, one of them may still have its data.
	m.nodeAt[endpoints[0]] = 20
	require.NoError(t, conn.pin.check(nil, &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 2, MemberId: 21}}))
	require.False(t, m.followSuccessor(map[string]*pb.ResponseHeader{endpoints[0]: {ClusterId: 3, MemberId: 30}}))
}

func TestAwaitsRepair_UntilStrayNodeHasReturned(t *testing.T) {
	t.Parallel()

	// The node at the address a has formed its own cluster, and was stopped. There is nothing to look for.
	m := &monitor{
		conn:    &Connection{settings: Settings{Endpoints: []string{"a", "b"}}},
		voters:  []uint64{10, 11},
		nodeAt:  map[string]uint64{"a": 10, "b": 11},
		rivalAt: map[string]*pb.ResponseHeader{"a": {ClusterId: 2}},
	}
	require.False(t, m.awaitsRepair())

	// It was added again under a new ID, but has not responded yet.
	m.voters = []uint64{11, 12}
	require.True(t, m.awaitsRepair())

	m.nodeAt["a"] = 12
	require.False(t, m.awaitsRepair())
}

// The client's endpoint may be gone without refusing connections. If the monitor waited there for a token before it
// looked for other nodes, a short lease would run out.
func TestCheck_ProbesBeforeItRenewsToken(t *testing.T) {
	t.Parallel()

	// The client notes the streams that it opens, each of which needs a token.
	var streams atomic.Int32
	countStreams := grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		streams.Add(1)
		return open(ctx, desc, conn, method, options...)
	})

	endpoints := []string{"http://" + etcdtest.FreeAddress(t)}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, DialOptions: []grpc.DialOption{countStreams}, Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })

	conn := &Connection{
		Client: client, settings: Settings{Endpoints: endpoints, User: "shop"}, log: zap.NewNop(),
		tls: func() *tls.Config { return nil },
	}
	conn.pin.set(client.ActiveConnection(), &pb.ResponseHeader{ClusterId: 1})
	m := &monitor{conn: conn}

	// The round ends immediately, but shows what it would have waited for.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	m.check(canceled, true)
	require.NotZero(t, m.probedAt)
	require.Zero(t, streams.Load())

	// If no node has responded to the probe, a restored cluster may be waiting for a new token.
	m.probeFailed = true
	m.check(canceled, true)
	require.EqualValues(t, 1, streams.Load())
}
