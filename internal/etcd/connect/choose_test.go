package connect_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// clusterOf returns the ID of the cluster that serves a client.
func clusterOf(t *testing.T, connected *connect.Connection) uint64 {
	t.Helper()

	response, err := connected.Client.Get(t.Context(), prefix+"/")
	require.NoError(t, err)

	return response.Header.GetClusterId()
}

func idOf(etcd *etcdtest.Cluster) uint64 { return uint64(etcd.Node(0).Server().Server.Cluster().ID()) }

func TestOpen_ChoosesClusterOfMostEndpoints(t *testing.T) {
	t.Parallel()

	// The stray node responds long before the two endpoints of the real cluster.
	ours, stray := etcdtest.Start(t), etcdtest.Start(t)
	endpoints := stray.Endpoints()
	for range 2 {
		slow := faultproxy.New(t, ours.Node(0).Address())
		slow.Delay(150 * time.Millisecond)
		endpoints = append(endpoints, slow.Addr())
	}

	connected, err := open(t, connect.Settings{Endpoints: endpoints})
	require.NoError(t, err)
	require.Equal(t, idOf(ours), clusterOf(t, connected))
}

func TestOpen_ChoosesLargerClusterWithoutMajority(t *testing.T) {
	t.Parallel()

	// The smaller cluster has the higher revision. Only one node of the larger one is listed.
	ours, stray := etcdtest.StartCluster(t, 2), etcdtest.Start(t)
	_, err := stray.Client(t).Put(t.Context(), "key", "")
	require.NoError(t, err)

	endpoints := []string{stray.Endpoints()[0], ours.Endpoints()[0], deadEndpoint(t)}
	connected, err := open(t, connect.Settings{Endpoints: endpoints})
	require.NoError(t, err)
	require.Equal(t, idOf(ours), clusterOf(t, connected))
}

func TestOpen_AcceptsSingleNodeWithOneDeadName(t *testing.T) {
	t.Parallel()

	_, err := open(t, connect.Settings{Endpoints: []string{deadEndpoint(t), etcdtest.Start(t).Endpoints()[0]}})
	require.NoError(t, err)
}

func TestOpen_RefusesSingleNodeForThreeEndpoints(t *testing.T) {
	t.Parallel()

	lone := etcdtest.Start(t).Endpoints()[0]
	settings := connect.Settings{Endpoints: []string{lone, deadEndpoint(t), deadEndpoint(t)}}
	err := awaitOpenError(t, settings, "may have lost its data")
	requireProblem(t, err, tenure.ErrUnreachable, lone+" may have lost its data", "list only its endpoints")
}
