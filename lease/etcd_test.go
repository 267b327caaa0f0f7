package lease

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

const testTimeout = 30 * time.Second

func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func startKeeper(t *testing.T, client *clientv3.Client, ttl time.Duration) *Keeper {
	t.Helper()
	k, err := NewKeeper(soon(t), client, &Options{TTL: ttl, Logger: zaptest.NewLogger(t)})
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		require.NoError(t, k.Close(ctx))
	})
	return k
}

func requireTerm(t *testing.T, k *Keeper) *Term {
	t.Helper()
	term, err := k.Term(soon(t))
	require.NoError(t, err)
	require.NoError(t, term.Err())
	return term
}

func requireEnd(t *testing.T, term *Term, reason error) {
	t.Helper()
	select {
	case <-term.Done():
		require.ErrorIs(t, term.Err(), reason)
	case <-soon(t).Done():
		t.Fatal("the term did not end")
	}
}

func putKey(t *testing.T, client *clientv3.Client, term *Term, key string) {
	t.Helper()
	_, err := client.Put(soon(t), key, "", clientv3.WithLease(term.ID()))
	require.NoError(t, err)
}

func requireKey(t *testing.T, client *clientv3.Client, there bool) {
	t.Helper()
	got, err := client.Get(soon(t), "key")
	require.NoError(t, err)
	require.Equal(t, there, len(got.Kvs) == 1)
}

// requireRenewed waits until a renewal sent from now on is confirmed.
func requireRenewed(t *testing.T, term *Term) {
	t.Helper()
	start := time.Now()
	ctx := soon(t)
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for trustedUntil(term).Sub(start) < term.ttl-term.margin {
		require.NoError(t, term.Err())
		select {
		case <-poll.C:
		case <-ctx.Done():
			t.Fatal("not renewed")
		}
	}
}

func TestTerm_OutlivesTTLUntilCloseRevokes(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	const ttl = 4 * time.Second
	k := startKeeper(t, client, ttl)
	term := requireTerm(t, k)
	putKey(t, client, term, "key")
	for start := time.Now(); time.Since(start) < 2*ttl; {
		requireRenewed(t, term)
	}
	require.True(t, trustedUntil(term).After(time.Now()))
	requireKey(t, client, true)
	require.NoError(t, k.Close(soon(t)))
	requireKey(t, client, false)
	require.ErrorIs(t, term.Err(), ErrKeeperClosed)
	require.False(t, trustedUntil(term).After(time.Now()))
	_, err := k.Term(soon(t))
	require.ErrorIs(t, err, ErrKeeperClosed)
}

func TestTerm_EndsWhenLeaseIsRevoked(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	k := startKeeper(t, client, 10*time.Second)
	term := requireTerm(t, k)
	_, err := client.Revoke(soon(t), term.ID())
	require.NoError(t, err)
	requireEnd(t, term, tenure.ErrLeaseGone)
	next := requireTerm(t, k)
	require.NotEqual(t, term.ID(), next.ID())
	requireEnd(t, term, tenure.ErrLeaseGone)
}

func TestKeeper_NoSpace(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	client := cluster.Client(t)
	const ttl = 6 * time.Second // etcd has much to write
	k := startKeeper(t, client, ttl)
	term := requireTerm(t, k)
	putKey(t, client, term, "key")
	cluster.FillUp(t)

	// Renewals continue.
	for start := time.Now(); time.Since(start) < ttl+time.Second; {
		requireRenewed(t, term)
	}
	requireKey(t, client, true)

	// There is no new lease, and the keeper reports the reason.
	_, err := client.Revoke(soon(t), term.ID())
	require.NoError(t, err)
	requireEnd(t, term, tenure.ErrLeaseGone)
	short, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err = k.Term(short)
	require.ErrorIs(t, err, tenure.ErrNoSpace)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	_, err = NewKeeper(short, client, nil)
	require.Error(t, err)

	// Once there is space, there is a term.
	cluster.FreeSpace(t)
	requireTerm(t, k)
}

func TestAuth_TokenExpiryAndPermissionDenied(t *testing.T) {
	t.Parallel()
	// The token expires between any two renewals.
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.AuthTokenTTL = 1 })
	open := cluster.Client(t)
	ctx := soon(t)
	for _, user := range []string{"root", "app"} {
		_, err := open.UserAdd(ctx, user, user)
		require.NoError(t, err)
		_, err = open.RoleAdd(ctx, user)
		require.NoError(t, err)
		_, err = open.UserGrantRole(ctx, user, user)
		require.NoError(t, err)
	}
	const prefix = "/tenure/v1/"
	_, err := open.RoleGrantPermission(ctx, "app", prefix, clientv3.GetPrefixRangeEnd(prefix),
		clientv3.PermissionType(clientv3.PermReadWrite))
	require.NoError(t, err)
	_, err = open.AuthEnable(ctx)
	require.NoError(t, err)
	as := func(user string) func(*clientv3.Config) {
		return func(cfg *clientv3.Config) { cfg.Username, cfg.Password = user, user }
	}
	_, err = NewKeeper(ctx, open, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied, "no user")
	root, app := cluster.Client(t, as("root")), cluster.Client(t, as("app"))

	k := startKeeper(t, app, 6*time.Second)
	term := requireTerm(t, k)
	putKey(t, app, term, prefix+"key")
	for start := time.Now(); time.Since(start) < 7*time.Second; { // longer than one TTL
		requireRenewed(t, term)
	}

	_, err = root.RoleRevokePermission(soon(t), "app", prefix, clientv3.GetPrefixRangeEnd(prefix))
	require.NoError(t, err)
	requireEnd(t, term, tenure.ErrPermissionDenied)
	_, err = root.RoleGrantPermission(soon(t), "app", prefix, clientv3.GetPrefixRangeEnd(prefix),
		clientv3.PermissionType(clientv3.PermReadWrite))
	require.NoError(t, err)
	requireRenewed(t, requireTerm(t, k))
}

func TestTerm_EndsWhenClusterIDChanges(t *testing.T) {
	t.Parallel()
	first, second := etcdtest.Start(t), etcdtest.Start(t)
	p := faultproxy.New(t, first.Node(0).Address())
	k := startKeeper(t, etcdtest.NewClient(t, []string{p.Addr()}), 15*time.Second)
	term := requireTerm(t, k)
	p.SetTarget(second.Node(0).Address())
	p.Reset()
	requireEnd(t, term, ErrClusterChanged)
	next := requireTerm(t, k)
	putKey(t, second.Client(t), next, "key")
}

func TestTerm_SurvivesEtcdRestart(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	k := startKeeper(t, client, 10*time.Second)
	term := requireTerm(t, k)
	putKey(t, client, term, "key")
	cluster.Node(0).Restart()
	requireRenewed(t, term)
	requireKey(t, client, true)
}

// TestKeeper_StartsAndStopsInAnyOrder starts and stops keepers, their dependents and their waiters in every order.
func TestKeeper_StartsAndStopsInAnyOrder(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	random := rand.New(rand.NewPCG(testSeed(t), 0))
	var running errgroup.Group
	for range testkit.Trials(100) {
		wait := time.Duration(random.IntN(1500)) * time.Millisecond
		revoke, closers := random.IntN(2) == 0, 1+random.IntN(3)
		running.Go(func() error {
			k, err := NewKeeper(soon(t), client, &Options{TTL: 15 * time.Second}) // Close takes no longer than that
			if err != nil {
				return err
			}
			if err := k.Attach(&fakeDependent{}); err != nil {
				return err
			}
			running.Go(func() error { return followTerms(k, client, revoke) })
			pause(t.Context(), wait)
			for range closers {
				running.Go(func() error { return k.Close(context.Background()) })
			}
			return nil
		})
	}
	require.NoError(t, running.Wait())

	// A grant that Close interrupted may have succeeded. That lease is unknown to the keeper, has no keys, and expires.
	ctx := soon(t)
	for {
		left, err := client.Leases(ctx)
		require.NoError(t, err)
		if len(left.Leases) == 0 {
			return
		}
		pause(ctx, 100*time.Millisecond)
	}
}

// followTerms waits for term after term until the keeper is closed.
func followTerms(k *Keeper, client *clientv3.Client, revoke bool) error {
	for {
		term, err := k.Term(context.Background())
		if errors.Is(err, ErrKeeperClosed) {
			return nil
		}
		if err != nil {
			return err
		}
		if revoke {
			_, _ = client.Revoke(context.Background(), term.ID()) // one of many ways to lose it
		}
		<-term.Done()
	}
}

// A team has its own prefix in a shared etcd, through etcd's namespace package, and its user may access nothing else.
func TestKeeper_NamespacedClient(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
		User: "team", Prefix: "team-a/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "team", "secret" })
	client.KV = namespace.NewKV(client.KV, "team-a/")
	client.Watcher = namespace.NewWatcher(client.Watcher, "team-a/")
	client.Lease = namespace.NewLease(client.Lease, "team-a/")
	term := requireTerm(t, startKeeper(t, client, 5*time.Second))
	putKey(t, client, term, "key")
	requireRenewed(t, term)
}

// Without a proxy, renewals cost etcd one message each, plus one for each keepalive stream.
func TestRenewal_SharesStream(t *testing.T) {
	t.Parallel()
	var streams, messages atomic.Int64
	client := etcdtest.Start(t).Client(t, func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
			options ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			streams.Add(1)
			s, err := open(ctx, desc, conn, method, options...)
			return &countedStream{s, &messages}, err
		}))
	})
	r := newRequests(client)
	defer r.close()
	granted, err := r.grant(t.Context(), 10*time.Second)
	require.NoError(t, err)
	const renewals = 5
	for range renewals {
		answer, relayed, err := r.keepAlive(t.Context(), clientv3.LeaseID(granted.GetID()))
		require.NoError(t, err)
		require.Equal(t, granted.GetTTL(), answer.GetTTL())
		require.False(t, relayed)
	}
	require.EqualValues(t, 1, streams.Load())
	require.EqualValues(t, renewals+1, messages.Load())
}

type countedStream struct {
	grpc.ClientStream

	messages *atomic.Int64
}

func (s *countedStream) SendMsg(message any) error {
	s.messages.Add(1)
	return s.ClientStream.SendMsg(message)
}

// busy is an etcd that is behind with applying what it has committed: it renews leases that it knows, and ends a stream
// that asks for another.
type busy struct {
	pb.LeaseClient
	pb.Lease_LeaseKeepAliveClient

	asked []int64
}

//nolint:ireturn // etcd's interface
func (b *busy) LeaseKeepAlive(context.Context, ...grpc.CallOption) (pb.Lease_LeaseKeepAliveClient, error) {
	return b, nil
}

func (b *busy) Send(r *pb.LeaseKeepAliveRequest) error {
	b.asked = append(b.asked, r.GetID())
	return nil
}

func (b *busy) Recv() (*pb.LeaseKeepAliveResponse, error) {
	id := b.asked[0]
	b.asked = b.asked[1:]
	if id == int64(clientv3.NoLease) {
		return nil, rpctypes.ErrGRPCTimeoutWaitAppliedIndex
	}
	return &pb.LeaseKeepAliveResponse{ID: id, TTL: 10}, nil
}

func TestRenewal_SucceedsOnBusyEtcd(t *testing.T) {
	t.Parallel()
	r := &requests{shared: &shared{}, leases: &busy{}}
	defer r.shared.closeIdle()
	answer, relayed, err := r.keepAlive(t.Context(), 7)
	require.NoError(t, err)
	require.EqualValues(t, 10, answer.GetTTL())
	require.False(t, relayed)
}

// An etcd that is too old is rejected immediately. The test makes a current etcd report an old version.
func TestNewKeeper_RejectsOldServer(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	for version, refused := range map[string]bool{"3.4.37": true, "2.3.8": true, "3.5.0": false, "4.0.0": false} {
		pretend := func(
			ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			err := invoke(ctx, method, request, answer, conn, options...)
			if status, is := answer.(*pb.StatusResponse); is {
				status.Version = version
			}
			return err
		}
		client, err := clientv3.New(clientv3.Config{
			Endpoints: etcd.Endpoints(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(pretend)},
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() }) // It is not used any more.
		if !refused {
			startKeeper(t, client, 0)
			continue
		}
		_, err = NewKeeper(soon(t), client, nil)
		require.ErrorIs(t, err, tenure.ErrUnsupported)
		require.ErrorContains(t, err, "it runs etcd "+version+", and Tenure needs 3.5 or newer")
	}
}
