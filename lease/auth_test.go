package lease

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// Each renewal reads a key. A keeper that may not read it would lose one lease after another, so it does not start.
func TestNewKeeper_RequiresReadPermission(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	anonymous := cluster.Client(t)
	etcdtest.EnableAuth(t, anonymous, testPassword,
		etcdtest.Grant{User: "rates", Prefix: "/rates/", Permission: readWrite})

	// A client without a user may read nothing.
	_, err := NewKeeper(testContext(t), anonymous, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)

	// This user may not read the default key. The error names the key, and the option that changes it.
	client := cluster.Client(t, asUser("rates"))
	_, err = NewKeeper(testContext(t), client, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "/tenure/v1/")
	require.ErrorContains(t, err, "Options.ReadKey")

	// That advice works.
	keeper, err := NewKeeper(testContext(t), client, &Options{ReadKey: "/rates/leader"})
	require.NoError(t, err)
	require.NoError(t, keeper.Close(testContext(t)))
}

// A team has its own prefix in a shared etcd, through etcd's namespace package, and its user may access nothing else.
// The read that confirms a renewal must therefore use that prefix too.
func TestKeeper_RenewsWithNamespacedClient(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword,
		etcdtest.Grant{User: "team", Prefix: "team-a/", Permission: readWrite})

	client := cluster.Client(t, asUser("team"))
	client.KV = namespace.NewKV(client.KV, "team-a/")
	client.Watcher = namespace.NewWatcher(client.Watcher, "team-a/")
	client.Lease = namespace.NewLease(client.Lease, "team-a/")

	term := awaitTerm(t, startKeeper(t, client, 5*time.Second))
	putKey(t, client, term)
	awaitRenewal(t, term)
}

// An expired token is replaced without harm to the term. Only the loss of a permission ends it.
//
//nolint:tparallel // The subtests use the same user, and the second one changes its permissions.
func TestAuth_TermDependsOnPermissionNotOnToken(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	const (
		ttl    = 6 * time.Second
		prefix = defaultReadKey
	)

	// Tokens last for a second, and renewals are two seconds apart.
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.AuthTokenTTL = 1 })
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword,
		etcdtest.Grant{User: "app", Prefix: prefix, Permission: readWrite})

	root := cluster.Client(t, asUser("root"))
	app := cluster.Client(t, asUser("app"))
	keeper := startKeeper(t, app, ttl)

	// etcd checks the permission for the keys on a lease, so the lease has one.
	term := awaitTerm(t, keeper)
	_, err := app.Put(testContext(t), prefix+testKey, "", clientv3.WithLease(term.ID()))
	require.NoError(t, err)

	t.Run("token expires", func(t *testing.T) {
		requireRenewedFor(t, term, ttl+time.Second)
	})

	t.Run("permission is revoked", func(t *testing.T) {
		prefixEnd := clientv3.GetPrefixRangeEnd(prefix)

		// No renewal is confirmed any more, and the term reports why.
		_, err := root.RoleRevokePermission(testContext(t), "app", prefix, prefixEnd)
		require.NoError(t, err)
		awaitEnd(t, term, tenure.ErrPermissionDenied)

		// With the permission back, the keeper recovers by itself.
		_, err = root.RoleGrantPermission(testContext(t), "app", prefix, prefixEnd, readWrite)
		require.NoError(t, err)
		awaitRenewal(t, awaitTerm(t, keeper))
	})
}

// An authentication costs etcd more than thousands of renewals. Even without DialOptions, renewals reuse the client's
// token for as long as it is valid.
func TestAuth_RenewalsDoNotAuthenticate(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)

	// The client authenticates when it is created.
	client, authentications := newRootClient(t, cluster)
	term := awaitTerm(t, startKeeper(t, client, 15*time.Second))
	awaitRenewal(t, term)
	require.EqualValues(t, 1, authentications.Load())

	// A restarted etcd does not know the token. Only the first renewal afterwards needs a new one.
	cluster.Node(0).Restart()
	awaitRenewal(t, term)
	awaitRenewal(t, term)
	require.EqualValues(t, 2, authentications.Load())
}

// With DialOptions, renewals, watches and writes that need a token at the same time share one authentication.
func TestAuth_ConcurrentRequestsAuthenticateOnce(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	// With etcd's default bcrypt cost, an authentication is so slow that all requests wait for it. The race detector
	// makes even the lowest cost slow enough.
	cluster := etcdtest.Start(t, func(cfg *embed.Config) {
		if !testkit.UnderRace {
			cfg.BcryptCost = embed.NewConfig().BcryptCost
		}
	})
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)

	// The client starts a keeper and five watches. Different metadata gives each watch its own gRPC stream.
	client, authentications := newRootClient(t, cluster, withDialOptions)
	term := awaitTerm(t, startKeeper(t, client, 20*time.Second))

	watches := make([]clientv3.WatchChan, 5)
	for i := range watches {
		watches[i] = startWatch(metadata.AppendToOutgoingContext(t.Context(), "stream", strconv.Itoa(i)), t, client)
	}

	require.EqualValues(t, 1, authentications.Load())

	// A restart invalidates the token. Twenty writes, the keeper and the watches all need a new one.
	cluster.Node(0).Restart()

	var writing errgroup.Group
	for i := range 20 {
		writing.Go(func() error {
			_, err := client.Put(testContext(t), fmt.Sprint("other/", i), "")
			return err
		})
	}

	// All of them work again, after one more authentication.
	require.NoError(t, writing.Wait())
	awaitRenewal(t, term)

	_, err := client.Put(testContext(t), testKey, "")
	require.NoError(t, err)

	for _, watch := range watches {
		response := await(t, watch)
		require.NoError(t, response.Err())
		require.Len(t, response.Events, 1)
	}

	require.EqualValues(t, 2, authentications.Load())
}

// An etcd that is replaced between two requests breaks nothing, so only the caller knows that the token is worthless.
func TestAuth_ReplaceTokenIgnoresRecentToken(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)
	client, authentications := newRootClient(t, cluster, withDialOptions)

	etcdrpc.RenewToken(testContext(t), client)
	require.EqualValues(t, 1, authentications.Load())

	etcdrpc.ReplaceToken(testContext(t), client)
	require.EqualValues(t, 2, authentications.Load())
}

// If etcd accepts the password but cannot commit the token in time, the client tries again instead of failing.
func TestAuth_RetriesWhenEtcdIsBusy(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)

	// The first authentication times out.
	var hasTimedOut atomic.Bool
	timeOutOnce := interceptCalls(func(_ context.Context, call unaryCall) error {
		if isAuthentication(call) && hasTimedOut.CompareAndSwap(false, true) {
			return rpctypes.ErrGRPCTimeout
		}

		return call.send()
	})
	client, authentications := newRootClient(t, cluster, withDialOptions, timeOutOnce)

	// The second one gives the client its token.
	_, err := client.Get(testContext(t), testKey)
	require.NoError(t, err)
	require.True(t, hasTimedOut.Load())
	require.EqualValues(t, 1, authentications.Load())
}

// An etcd node without a leader closes gRPC streams, but its tokens remain valid. A fleet that authenticated again
// would load etcd just when it recovers.
func TestAuth_LeaderLossDoesNotReauthenticate(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real elections.
	t.Parallel()

	cluster := etcdtest.StartCluster(t, 3)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)
	client, authentications := newRootClient(t, cluster, withDialOptions)
	watch := startWatch(clientv3.WithRequireLeader(t.Context()), t, client)

	// The client's etcd node loses its quorum, and closes the watch stream.
	cluster.Node(1).Stop()
	cluster.Node(2).Stop()
	ended := await(t, watch)
	require.ErrorIs(t, ended.Err(), rpctypes.ErrNoLeader)

	// The quorum returns. A read waits for the new leader.
	cluster.Node(1).Restart()
	_, err := client.Get(testContext(t), testKey)
	require.NoError(t, err)

	// A new watch stream uses the old token.
	startWatch(clientv3.WithRequireLeader(testContext(t)), t, client)
	require.EqualValues(t, 1, authentications.Load())
}

// A restored cluster starts with a low Raft index, and holds requests whose token has a higher one. So a token must not
// outlast an outage, even if the client had no gRPC stream that the outage could have broken.
func TestAuth_OutageWithoutStreamsExpiresToken(t *testing.T) {
	t.Parallel()

	lost := etcdtest.Start(t)
	root := lost.Client(t)
	for range 50 {
		_, err := root.Put(testContext(t), testKey, "")
		require.NoError(t, err)
	}

	etcdtest.EnableAuth(t, root, testPassword)

	// The client gets a token, but opens no gRPC stream.
	proxy := faultproxy.New(t, lost.Node(0).Address())
	client, authentications := newRootClient(t, lost, withDialOptions, func(cfg *clientv3.Config) {
		cfg.Endpoints = []string{proxy.Addr()}
	})

	// etcd is lost, and the client fails to reconnect.
	proxy.Cut()
	awaitState(t, client, connectivity.TransientFailure)

	// Another cluster takes the address.
	restored := etcdtest.Start(t)
	etcdtest.EnableAuth(t, restored.Client(t), testPassword)
	proxy.SetTarget(restored.Node(0).Address())
	proxy.Heal(faultproxy.DeliverHeld)

	// The next gRPC stream gets a token from there.
	startWatch(testContext(t), t, client)
	require.EqualValues(t, 2, authentications.Load())
}

// Other requests wait while one of them authenticates. They must not wait for that request's response too, or one lost
// response would cost the lease.
func TestAuth_LostResponseBlocksNoOtherRequest(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), testPassword)

	var network responseLoser
	client, authentications := newRootClient(t, cluster, interceptCalls(network.intercept))
	term := awaitTerm(t, startKeeper(t, client, 15*time.Second))
	awaitRenewal(t, term)

	// A restart invalidates the token. A renewal authenticates, and then its response is lost.
	network.loseResponseAfterAuthentication()
	cluster.Node(0).Restart()

	// Other requests renew the lease, with the new token.
	awaitRenewal(t, term)
	awaitRenewal(t, term)
	require.True(t, network.hasLost.Load())
	require.EqualValues(t, 2, authentications.Load())
}

const (
	testPassword = "secret"
	readWrite    = clientv3.PermissionType(clientv3.PermReadWrite)
)

func asUser(name string) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.Username = name
		cfg.Password = testPassword
	}
}

// newRootClient returns a client of the first etcd node, and the number of its successful authentications. It has no
// gRPC options other than those that changes add.
func newRootClient(
	t *testing.T, cluster *etcdtest.Cluster, changes ...func(*clientv3.Config),
) (*clientv3.Client, *atomic.Int64) {
	t.Helper()

	var authentications atomic.Int64
	count := interceptCalls(func(_ context.Context, call unaryCall) error {
		err := call.send()
		if isAuthentication(call) && err == nil {
			authentications.Add(1)
		}

		return err
	})

	client := etcdtest.NewClient(t, []string{cluster.Node(0).Endpoint()}, asUser("root"), func(cfg *clientv3.Config) {
		cfg.DialOptions = nil
		for _, change := range changes {
			change(cfg)
		}
	}, count)

	return client, &authentications
}

func isAuthentication(call unaryCall) bool { return call.method == pb.Auth_Authenticate_FullMethodName }

// awaitState waits until the client's connection is in a state.
func awaitState(t *testing.T, client *clientv3.Client, want connectivity.State) {
	t.Helper()

	conn := client.ActiveConnection()
	for state := conn.GetState(); state != want; state = conn.GetState() {
		require.True(t, conn.WaitForStateChange(testContext(t), state), "the connection remains %v", state)
	}
}

// startWatch watches testKey, and waits until etcd has confirmed that.
func startWatch(ctx context.Context, t *testing.T, client *clientv3.Client) clientv3.WatchChan {
	t.Helper()

	watch := client.Watch(ctx, testKey, clientv3.WithCreatedNotify())
	created := await(t, watch)
	require.NoError(t, created.Err())

	return watch
}

// responseLoser intercepts a client's calls. Once it is armed, it loses the first successful response that follows
// each authentication.
type responseLoser struct {
	isArmed   atomic.Bool
	losesNext atomic.Bool
	hasLost   atomic.Bool
}

func (l *responseLoser) loseResponseAfterAuthentication() { l.isArmed.Store(true) }

func (l *responseLoser) intercept(ctx context.Context, call unaryCall) error {
	err := call.send()

	switch {
	case isAuthentication(call):
		l.losesNext.Store(l.isArmed.Load())
	case err == nil && l.losesNext.CompareAndSwap(true, false):
		l.hasLost.Store(true)
		<-ctx.Done()
		return ctx.Err()
	}

	return err
}
