package lease_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/lease"
)

const testTimeout = time.Minute

func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// loggingIn returns a client with a password, and a counter of its authentication requests.
func loggingIn(
	t *testing.T, endpoints []string, options []grpc.DialOption,
) (client *clientv3.Client, logins *atomic.Int64) {
	t.Helper()
	logins = &atomic.Int64{}
	count := func(
		ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, request, answer, conn, options...)
		if strings.HasSuffix(method, "/Authenticate") && err == nil {
			logins.Add(1)
		}
		return err
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Username: "root", Password: "secret", Logger: zap.NewNop(),
		DialOptions: append(options, grpc.WithChainUnaryInterceptor(count)), // It is called last.
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client, logins
}

// keep returns a trusted term of a new keeper.
func keep(t *testing.T, client *clientv3.Client, ttl time.Duration) *lease.Term {
	t.Helper()
	keeper, err := lease.NewKeeper(soon(t), client, &lease.Options{TTL: ttl})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, keeper.Close(context.Background())) })
	term, err := keeper.Term(soon(t))
	require.NoError(t, err)
	return term
}

// awaitRenewal waits until a renewal is confirmed that was sent from now on.
func awaitRenewal(t *testing.T, term *lease.Term) {
	t.Helper()
	start := time.Now()
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for time.Since(start)+term.Remaining() < term.TTL()*9/10 {
		require.NoError(t, term.Err())
		select {
		case <-poll.C:
		case <-soon(t).Done():
			t.Fatal("not renewed")
		}
	}
}

func TestAuth_RenewalsDoNotAuthenticate(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	client, logins := loggingIn(t, cluster.Endpoints(), nil)
	term := keep(t, client, 15*time.Second)
	awaitRenewal(t, term)
	require.EqualValues(t, 1, logins.Load(), "the client's own")

	// The restarted etcd does not know the token.
	cluster.Node(0).Restart()
	awaitRenewal(t, term)
	awaitRenewal(t, term)
	require.EqualValues(t, 2, logins.Load())
}

// TestAuth_ConcurrentRequestsAuthenticateOnce concurrently sends every kind of request that needs a token, at startup
// and after a restart of etcd. etcd uses its default bcrypt cost, so that all of them wait for the authentication.
func TestAuth_ConcurrentRequestsAuthenticateOnce(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t, func(cfg *embed.Config) {
		if !testkit.UnderRace { // The race detector makes even the lowest cost slow enough.
			cfg.BcryptCost = embed.NewConfig().BcryptCost
		}
	})
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	client, logins := loggingIn(t, cluster.Endpoints(), lease.DialOptions())
	term := keep(t, client, 20*time.Second)
	watches := make([]clientv3.WatchChan, 5)
	for i := range watches {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "stream", strconv.Itoa(i)) // a separate gRPC stream
		watches[i] = client.Watch(ctx, "key", clientv3.WithCreatedNotify())
		created := <-watches[i]
		require.NoError(t, created.Err())
	}
	require.EqualValues(t, 1, logins.Load())

	cluster.Node(0).Restart()
	var writing errgroup.Group
	for i := range 20 {
		writing.Go(func() error {
			_, err := client.Put(soon(t), fmt.Sprint("other/", i), "")
			return err
		})
	}
	require.NoError(t, writing.Wait())
	awaitRenewal(t, term)
	_, err := client.Put(soon(t), "key", "")
	require.NoError(t, err)
	for _, watch := range watches {
		event := <-watch
		require.NoError(t, event.Err())
		require.Len(t, event.Events, 1)
	}
	require.EqualValues(t, 2, logins.Load())
}

// In TestAuth_RetriesWhenEtcdIsBusy, etcd accepts the password but cannot commit the token in time.
func TestAuth_RetriesWhenEtcdIsBusy(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	var failed atomic.Bool
	busy := grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if strings.HasSuffix(method, "/Authenticate") && failed.CompareAndSwap(false, true) {
			return rpctypes.ErrGRPCTimeout
		}
		return invoke(ctx, method, request, answer, conn, options...)
	})
	client, logins := loggingIn(t, cluster.Endpoints(), append(lease.DialOptions(), busy))
	_, err := client.Get(soon(t), "key")
	require.NoError(t, err)
	require.True(t, failed.Load())
	require.EqualValues(t, 1, logins.Load())
}

// TestAuth_LeaderLossDoesNotReauthenticate closes all gRPC streams, as a leader change can. The tokens remain valid.
func TestAuth_LeaderLossDoesNotReauthenticate(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.StartCluster(t, 3)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	client, logins := loggingIn(t, []string{cluster.Node(0).Endpoint()}, lease.DialOptions())
	watch := func() clientv3.WatchChan {
		return client.Watch(clientv3.WithRequireLeader(soon(t)), "key", clientv3.WithCreatedNotify())
	}
	before := watch()
	created := <-before
	require.NoError(t, created.Err())
	cluster.Node(1).Stop()
	cluster.Node(2).Stop()
	ended := <-before
	require.ErrorIs(t, ended.Err(), rpctypes.ErrNoLeader)
	cluster.Node(1).Restart()
	_, err := client.Get(soon(t), "key") // waits for a leader
	require.NoError(t, err)
	created = <-watch()
	require.NoError(t, created.Err())
	require.EqualValues(t, 1, logins.Load())
}

func TestNewKeeper_RequiresReadPermission(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
		User: "rates", Prefix: "/rates/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "rates", "secret" })
	_, err := lease.NewKeeper(soon(t), client, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "/tenure/v1/")
	require.ErrorContains(t, err, "Options.ReadKey")
	keeper, err := lease.NewKeeper(soon(t), client, &lease.Options{ReadKey: "/rates/leader"})
	require.NoError(t, err)
	require.NoError(t, keeper.Close(soon(t)))
}

// TestClose_WithCanceledContext closes a keeper as "defer keeper.Close(ctx)" does after a signal has canceled ctx.
func TestClose_WithCanceledContext(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	ctx, stop := context.WithCancel(t.Context())
	keeper, err := lease.NewKeeper(ctx, client, nil)
	require.NoError(t, err)
	term, err := keeper.Term(ctx)
	require.NoError(t, err)
	_, err = client.Put(ctx, "key", "", clientv3.WithLease(term.ID()))
	require.NoError(t, err)
	stop()
	require.NoError(t, keeper.Close(ctx))
	found, err := client.Get(soon(t), "key")
	require.NoError(t, err)
	require.Empty(t, found.Kvs)
}

// TestRenewal_IsRetriedOnAnotherConnection uses a client with two connections, one of which goes silent. The lease must
// be renewed over the other one, even by a client that would have to authenticate for a second gRPC stream.
func TestRenewal_IsRetriedOnAnotherConnection(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	open := etcdtest.Start(t)
	for name, change := range map[string]func(*clientv3.Config){
		"no password": func(*clientv3.Config) {},
		"password":    func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "root", "secret" },
		"password, with options": func(cfg *clientv3.Config) {
			cfg.Username, cfg.Password, cfg.DialOptions = "root", "secret", lease.DialOptions()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			target := cluster.Node(0).Address()
			if name == "no password" {
				target = open.Node(0).Address()
			}
			silent, sound := faultproxy.New(t, target), faultproxy.New(t, target)
			client := etcdtest.NewClient(t, []string{silent.Addr(), sound.Addr()}, change)
			const ttl = 5 * time.Second
			term := keep(t, client, ttl)
			awaitRenewal(t, term)
			silent.Silence()
			for start := time.Now(); time.Since(start) < 2*ttl; {
				awaitRenewal(t, term)
			}
			require.NoError(t, term.Err())
			silent.Heal(faultproxy.DeliverHeld)
		})
	}
}

// TestAuth_LostResponseBlocksNoOtherRequest drops the response to the request that triggered an authentication. The
// other requests waited for that authentication, and must not wait for the response too.
func TestAuth_LostResponseBlocksNoOtherRequest(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	var restarted, next atomic.Bool // next: the next answer is lost
	lose := func(
		ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, request, answer, conn, options...)
		if isLogin := strings.HasSuffix(method, "/Authenticate"); !isLogin && err == nil && next.CompareAndSwap(true, false) {
			<-ctx.Done()
			return ctx.Err()
		} else if isLogin && restarted.Load() {
			next.Store(true)
		}
		return err
	}
	client, logins := loggingIn(t, cluster.Endpoints(), []grpc.DialOption{grpc.WithChainUnaryInterceptor(lose)})
	term := keep(t, client, 15*time.Second)
	awaitRenewal(t, term)
	restarted.Store(true)
	cluster.Node(0).Restart() // It does not know the token.
	awaitRenewal(t, term)
	awaitRenewal(t, term)
	require.EqualValues(t, 2, logins.Load())
}

// TestLock_WaitOutlastsAuthToken uses a token that expires after a second.
func TestLock_WaitOutlastsAuthToken(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.AuthTokenTTL = 1 })
	etcdtest.EnableAuth(t, cluster.Client(t), "secret")
	client, _ := loggingIn(t, cluster.Endpoints(), lease.DialOptions())
	first := holdLock(t.Context(), client, nil)
	await(t, first.held)
	for range 3 { // Each waits for another one, with a watch of its own.
		next := holdLock(t.Context(), client, nil)
		awaitWaiters(t, client, 2)
		pause := time.NewTimer(1500 * time.Millisecond) // longer than the token lasts
		<-pause.C
		released := time.Now()
		first.release <- nil
		require.NoError(t, await(t, first.returned))
		await(t, next.held)
		require.Less(t, time.Since(released), 5*time.Second, "the lease of the first would have expired")
		first = next
	}
	first.release <- nil
	require.NoError(t, await(t, first.returned))
}
