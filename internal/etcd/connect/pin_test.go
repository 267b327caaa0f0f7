package connect_test

import (
	"context"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// patience limits each wait for the monitor.
const patience = time.Minute

// advertise makes nodes advertise an address instead of their own.
func advertise(address string) etcdtest.Option {
	return func(cfg *embed.Config) { cfg.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: address}} }
}

// redirect breaks a proxy's connections, and sends new ones to another etcd.
func redirect(proxy *faultproxy.Proxy, to *etcdtest.Cluster) {
	proxy.SetTarget(to.Node(0).Address())
	proxy.Reset()
}

// openThroughProxy connects to a cluster of two nodes, which the client can reach only through the returned proxy.
func openThroughProxy(t *testing.T) (*connect.Connection, *etcdtest.Cluster, *faultproxy.Proxy) {
	t.Helper()

	ours := etcdtest.StartCluster(t, 2, advertise(etcdtest.FreeAddress(t)))
	proxy := faultproxy.New(t, ours.Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}})
	require.NoError(t, err)

	return connected, ours, proxy
}

func awaitForeignEndpoints(t *testing.T, connected *connect.Connection, want int) {
	t.Helper()

	isReported := func() bool { return connect.ForeignEndpoints(connected.Client) == want }
	require.Eventually(t, isReported, patience, 10*time.Millisecond)
}

// awaitRefusal repeats a request until it fails because another cluster has responded.
func awaitRefusal(t *testing.T, request func(context.Context) error) {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	// The first request may still find the broken connection.
	for {
		err := request(ctx)
		require.Error(t, err, "the response of another cluster was accepted")
		require.NoError(t, ctx.Err())

		if strings.Contains(err.Error(), "another etcd cluster has responded") {
			return
		}
	}
}

// keepAliveOnce returns a request that uses a gRPC stream.
func keepAliveOnce(connected *connect.Connection) func(context.Context) error {
	return func(ctx context.Context) error {
		stream, err := pb.NewLeaseClient(connected.Client.ActiveConnection()).LeaseKeepAlive(ctx, grpc.WaitForReady(true))
		if err != nil {
			return err
		}

		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv reports a failure.
		_, err = stream.Recv()

		return err
	}
}

func TestPin_RefusesResponsesOfAnotherCluster(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	connected, ours, proxy := openThroughProxy(t)
	redirect(proxy, etcdtest.Start(t))

	awaitRefusal(t, func(ctx context.Context) error {
		_, err := connected.Client.Put(ctx, prefix+"/key", "")
		return err
	})

	awaitRefusal(t, keepAliveOnce(connected))

	// The client closes its connection to the other cluster, and so finds ours again.
	awaitForeignEndpoints(t, connected, 1)
	proxy.SetTarget(ours.Node(0).Address())
	require.Eventually(t, func() bool {
		_, err := connected.Client.Put(t.Context(), prefix+"/key", "")
		return err == nil
	}, patience, 10*time.Millisecond)

	awaitForeignEndpoints(t, connected, 0)
}

func TestPin_KeepsEventsOfAnotherClusterFromWatch(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	connected, ours, proxy := openThroughProxy(t)
	responses := connected.Client.Watch(t.Context(), prefix+"/key", clientv3.WithRev(1))

	// The watch resumes in a cluster that has an event for it.
	stray := etcdtest.Start(t)
	_, err := stray.Client(t).Put(t.Context(), prefix+"/key", "stray")
	require.NoError(t, err)
	redirect(proxy, stray)
	awaitForeignEndpoints(t, connected, 1)

	// Back in ours, it delivers ours.
	_, err = ours.Client(t).Put(t.Context(), prefix+"/key", "ours")
	require.NoError(t, err)
	proxy.SetTarget(ours.Node(0).Address())

	response := <-responses
	require.NoError(t, response.Err())
	require.Equal(t, "ours", string(response.Events[0].Kv.Value))
}

// breakStream opens a gRPC stream that fault must break. The client then no longer reuses its cached token, as it would
// for a minute.
func breakStream(t *testing.T, connected *connect.Connection, fault func()) {
	t.Helper()

	stream, err := pb.NewLeaseClient(connected.Client.ActiveConnection()).LeaseKeepAlive(t.Context())
	require.NoError(t, err)

	// If the gRPC stream had not reached etcd yet, gRPC would move it to the next connection instead of breaking it.
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = stream.Recv()
	require.NoError(t, err)

	fault()
	_, err = stream.Recv()
	require.Error(t, err)
}

// The successor's Raft index is below that of the client's token, so it lets requests with that token time out.
func TestPin_FollowsSuccessorThatHoldsRequestsWithOldToken(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	ours, successor := etcdtest.Start(t, advertise(etcdtest.FreeAddress(t))), etcdtest.Start(t)
	root := ours.Client(t)
	for range 100 {
		_, err := root.Put(t.Context(), "key", "")
		require.NoError(t, err)
	}

	etcdtest.EnableAuth(t, root, "secret")
	etcdtest.EnableAuth(t, successor.Client(t), "secret")

	proxy := faultproxy.New(t, ours.Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}, User: "root", Password: "secret"})
	require.NoError(t, err)

	// etcd does reject the token at a request's deadline. Without a delay, that response can be quicker than the client's
	// own timer, and the client would get a new token by chance.
	proxy.Delay(200 * time.Millisecond)

	breakStream(t, connected, func() { redirect(proxy, successor) })
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		response, err := connected.Client.Get(ctx, prefix+"/key")
		return err == nil && response.Header.GetClusterId() == idOf(successor)
	}, patience, 10*time.Millisecond)
}

// Each authentication costs etcd 70 ms of CPU time, and a process may wait for hours.
func TestPin_KeepsTokenWhileItRefuses(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	// Both clusters know the user.
	ours, other := etcdtest.StartCluster(t, 2, advertise(etcdtest.FreeAddress(t))), etcdtest.Start(t)
	etcdtest.EnableAuth(t, ours.Client(t), "secret")
	etcdtest.EnableAuth(t, other.Client(t), "secret")

	proxy := faultproxy.New(t, ours.Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}, User: "root", Password: "secret"})
	require.NoError(t, err)

	breakStream(t, connected, func() { redirect(proxy, other) })
	awaitForeignEndpoints(t, connected, 1)

	// The client authenticates for each gRPC stream, unless it has cached a token. Each authentication is a Raft entry.
	awaitRefusal(t, keepAliveOnce(connected))
	before := other.Node(0).Server().Server.CommittedIndex()
	for range 10 {
		awaitRefusal(t, keepAliveOnce(connected))
	}

	require.LessOrEqual(t, other.Node(0).Server().Server.CommittedIndex()-before, uint64(3))
}

func TestPin_FollowsReplacementOfOnlyNode(t *testing.T) {
	t.Parallel()

	proxy := faultproxy.New(t, etcdtest.Start(t, advertise(etcdtest.FreeAddress(t))).Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}})
	require.NoError(t, err)

	successor := etcdtest.Start(t)
	redirect(proxy, successor)

	require.Eventually(t, func() bool {
		response, err := connected.Client.Put(t.Context(), prefix+"/key", "")
		return err == nil && response.Header.GetClusterId() == idOf(successor)
	}, patience, 10*time.Millisecond)
}

// failListings makes nodes fail each listing of the cluster's nodes, as they do during an election.
func failListings(cfg *embed.Config) {
	intercept := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if _, isListing := request.(*pb.MemberListRequest); isListing {
			return nil, rpctypes.ErrGRPCNoLeader
		}

		return handle(ctx, request)
	}

	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(intercept))
}

func TestPin_RefusesStrayNodeIfOursWereNeverListed(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	// The process sees only one of two nodes, and cannot learn of the other.
	ours := etcdtest.StartCluster(t, 2, advertise(etcdtest.FreeAddress(t)), failListings)
	proxy := faultproxy.New(t, ours.Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}})
	require.NoError(t, err)

	// That node returns empty, as a cluster of its own.
	redirect(proxy, etcdtest.Start(t))
	awaitForeignEndpoints(t, connected, 1)
}

// Nodes often advertise localhost, where a developer's own etcd may be running. That is no second cluster.
func TestPin_IgnoresAnotherClusterAtAdvertisedAddress(t *testing.T) {
	t.Parallel()

	local := etcdtest.Start(t)
	ours := etcdtest.Start(t, advertise(local.Node(0).Address()))
	core, logged := observer.New(zap.WarnLevel)
	settings := connect.Settings{
		Endpoints: []string{ours.Endpoints()[0], deadEndpoint(t)}, Prefix: prefix, DialTimeout: patience,
	}

	connected, err := connect.Open(t.Context(), settings, zap.New(core))
	require.NoError(t, err)
	defer func() { require.NoError(t, connected.Client.Close()) }()

	// The dead endpoint makes each probe log a warning. After the second, the first is certainly complete.
	probes := func() int { return logged.FilterMessageSnippet("cannot be used").Len() }
	require.Eventually(t, func() bool { return probes() >= 1 }, patience, 10*time.Millisecond)
	ours.Node(0).Restart()
	require.Eventually(t, func() bool { return probes() >= 2 }, patience, 10*time.Millisecond)

	require.Empty(t, logged.FilterLevelExact(zap.ErrorLevel).All())
	require.Equal(t, idOf(ours), clusterOf(t, connected))
}
