package connect_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// openThroughProxies connects to a cluster of three nodes, which the client can reach only through a proxy for each.
func openThroughProxies(t *testing.T) (*connect.Connection, []*faultproxy.Proxy) {
	t.Helper()

	ours := etcdtest.StartCluster(t, 3, advertise(etcdtest.FreeAddress(t)))

	var proxies []*faultproxy.Proxy
	var endpoints []string

	for node := range 3 {
		proxy := faultproxy.New(t, ours.Node(node).Address())
		proxies = append(proxies, proxy)
		endpoints = append(endpoints, proxy.Addr())
	}

	connected, err := open(t, connect.Settings{Endpoints: endpoints})
	require.NoError(t, err)

	// Once the monitor has reported a stray node and its end, it knows the node at each address.
	redirect(proxies[0], etcdtest.Start(t))
	awaitForeignEndpoints(t, connected, 1)
	redirect(proxies[0], ours)
	awaitForeignEndpoints(t, connected, 0)

	return connected, proxies
}

// requireStranded waits until the client has decided not to follow the only cluster that responds.
func requireStranded(t *testing.T, connected *connect.Connection, endpoints int) {
	t.Helper()

	awaitForeignEndpoints(t, connected, endpoints)

	pinned, ok := connected.Client.Lease.(etcdrpc.Pinned)
	require.True(t, ok)
	require.Eventually(t, pinned.IsStranded, patience, 10*time.Millisecond)

	awaitRefusal(t, func(ctx context.Context) error {
		_, err := connected.Client.Put(ctx, prefix+"/key", "")
		return err
	})
}

func TestSuccessor_HasReplacedEachNode(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	connected, proxies := openThroughProxies(t)

	successor := etcdtest.StartCluster(t, 3, advertise(etcdtest.FreeAddress(t)))
	for node, proxy := range proxies {
		proxy.SetTarget(successor.Node(node).Address())
		proxy.Reset()
	}

	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		response, err := connected.Client.Get(ctx, prefix+"/key")

		return err == nil && response.Header.GetClusterId() == idOf(successor)
	}, patience, 10*time.Millisecond)
}

// Each of several load balancers leads to all nodes, and only a stray node is up.
func TestSuccessor_IsNoStrayNodeBehindSeveralAddresses(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	connected, proxies := openThroughProxies(t)

	stray := etcdtest.Start(t)
	for _, proxy := range proxies {
		redirect(proxy, stray)
	}

	requireStranded(t, connected, len(proxies))
}

func TestSuccessor_IsNoStrayNodeBehindOneAddress(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	connected, _, proxy := openThroughProxy(t)
	redirect(proxy, etcdtest.Start(t))

	requireStranded(t, connected, 1)
}
