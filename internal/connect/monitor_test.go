package connect

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestUsableEndpoints_FollowNodes(t *testing.T) {
	t.Parallel()
	const ours, foreign = 1, 2

	// The process has started with the nodes 10 and 11, at the addresses a and b.
	m := &monitor{
		conn:       &Connection{settings: Settings{Endpoints: []string{"a", "b"}}},
		clusterID:  ours,
		advertised: []string{"a", "b"},
		voters:     []uint64{10, 11},
		nodeAt:     map[string]uint64{"a": 10, "b": 11},
	}

	inUse := m.conn.settings.Endpoints
	requireUsable := func(responses map[string]uint64, want ...string) {
		t.Helper()

		inUse = m.usableEndpoints(responses, inUse)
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

	// A restore has changed the ID of the cluster there.
	m := &monitor{
		conn:       &Connection{Client: client, settings: Settings{Endpoints: []string{gone}}, log: zap.NewNop()},
		clusterID:  1,
		advertised: []string{discovered},
		nodeAt:     make(map[string]uint64),
	}

	for range 2 {
		m.chooseEndpoints(t.Context())
		require.Contains(t, client.Endpoints(), discovered)
	}
}
