package connect

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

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
	m := &monitor{conn: conn, nodeAt: map[string]uint64{endpoints[0]: 10}}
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
