package balancer_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// A member needs no access outside its prefix, so teams can share an etcd, each with its own credentials.
func TestAuth_CredentialsLimitedToPrefix(t *testing.T) {
	t.Parallel()

	// The user shop may read and write only its own prefix.
	etcd := etcdtest.Start(t)
	etcdtest.EnableAuth(t, etcd.Client(t), "secret", etcdtest.Grant{
		User: "shop", Prefix: "/tenure/shop/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	client := etcd.Client(t, func(config *clientv3.Config) {
		config.Username = "shop"
		config.Password = "secret"
	})

	// Its member joins, writes a checkpoint, and leaves without an error.
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	handler := func(_ context.Context, p *balancer.Partition) error {
		defer stop()
		return p.Checkpoint(tenure.At(1))
	}
	m, err := balancer.New(client, tenure.NewGroup("orders", "billing"), balancer.Fixed("0"), handler,
		&balancer.Options{Prefix: "/tenure/shop", LeaseTTL: 30 * time.Second})
	require.NoError(t, err)
	require.NoError(t, m.Run(ctx))

	written, err := client.Get(t.Context(), "/tenure/shop/local/orders/billing/checkpoint/0")
	require.NoError(t, err)
	require.Len(t, written.Kvs, 1)
}

// A restart of etcd invalidates all tokens, and verifying a password is slow. So each member authenticates only once
// more, and not for each request that is rejected. No member may lose its lease or its partition.
func TestAuth_MembersSurviveTokenInvalidation(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	testkit.SkipUnderRace(t)         // The race detector makes etcd too slow for its time limits.
	t.Parallel()
	const members = 12

	// Authentication is as expensive as in production.
	etcd := etcdtest.StartProcesses(t, 1, func(config *embed.Config) { config.BcryptCost = embed.NewConfig().BcryptCost })
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")

	// All members start concurrently, and get a partition each.
	group := startPasswordGroup(t, etcd.Endpoints(), members)
	group.awaitBalanced()
	group.requirePasswordsSent(members, 2*members)
	starts := group.countStarts()

	// etcd restarts. Every handler can still write a checkpoint, and none has been restarted.
	etcd.Restart(0)
	require.NoError(t, group.checkpointAll())
	require.Equal(t, starts, group.countStarts(), "a member has lost its partition")
	group.requirePasswordsSent(members, members)

	require.NoError(t, group.leave())
}

// authTimeout is how long a passwordGroup waits for an etcd that is busy with verifying passwords.
const authTimeout = 2 * time.Minute

// passwordGroup is a group with a partition for each member. Each member has its own client, with a password.
type passwordGroup struct {
	t          *testing.T
	partitions []string
	stop       context.CancelFunc
	running    errgroup.Group
	passwords  passwordCounter

	balanced   chan struct{} // receives when each member has a partition
	checkpoint chan struct{} // closed when the handlers should write a checkpoint
	written    chan error    // the results of those checkpoints

	mu       sync.Mutex
	handlers []int // the number of running handlers, by member
	starts   int   // of handlers
}

func startPasswordGroup(t *testing.T, endpoints []string, members int) *passwordGroup {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	g := &passwordGroup{
		t:          t,
		stop:       stop,
		balanced:   make(chan struct{}, 1),
		checkpoint: make(chan struct{}),
		written:    make(chan error, members),
		handlers:   make([]int, members),
	}
	for i := range members {
		g.partitions = append(g.partitions, strconv.Itoa(i))
	}

	for i := range members {
		g.running.Go(func() error { return g.runMember(ctx, i, endpoints) })
	}
	return g
}

func (g *passwordGroup) runMember(ctx context.Context, member int, endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Username: "root", Password: "secret", DialTimeout: authTimeout,
		DialOptions: append(lease.DialOptions(), grpc.WithStatsHandler(&g.passwords)), Logger: zap.NewNop(),
	})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	handler := func(ctx context.Context, p *balancer.Partition) error {
		g.addHandlers(member, 1)
		defer g.addHandlers(member, -1)

		select {
		case <-g.checkpoint:
			g.written <- p.Checkpoint(tenure.At(1))
			<-ctx.Done()
		case <-ctx.Done():
		}
		return nil
	}

	m, err := balancer.New(client, tenure.NewGroup("orders", "billing"), balancer.Fixed(g.partitions...), handler,
		&balancer.Options{LeaseTTL: time.Minute, OwnerID: strconv.Itoa(member)})
	if err != nil {
		return err
	}
	return m.Run(ctx)
}

// addHandlers records that a handler of a member has started (1) or returned (-1).
func (g *passwordGroup) addHandlers(member, n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handlers[member] += n
	g.starts += max(0, n)

	if slices.Min(g.handlers) == 1 && slices.Max(g.handlers) == 1 {
		select {
		case g.balanced <- struct{}{}:
		default:
		}
	}
}

func (g *passwordGroup) countStarts() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.starts
}

// awaitBalanced waits until each member runs one handler.
func (g *passwordGroup) awaitBalanced() {
	g.t.Helper()

	select {
	case <-g.balanced:
	case <-time.After(authTimeout):
		g.t.Fatal("the partitions were not balanced")
	}
}

// checkpointAll makes each handler write a checkpoint, and returns the first error.
func (g *passwordGroup) checkpointAll() error {
	g.t.Helper()
	close(g.checkpoint)

	for range g.partitions {
		select {
		case err := <-g.written:
			if err != nil {
				return err
			}
		case <-time.After(authTimeout):
			g.t.Fatal("a member cannot write")
		}
	}
	return nil
}

// requirePasswordsSent checks how often the members have sent their password since the previous call.
func (g *passwordGroup) requirePasswordsSent(atLeast, atMost int) {
	g.t.Helper()

	sent := int(g.passwords.sent.Swap(0))
	require.GreaterOrEqual(g.t, sent, atLeast)
	require.LessOrEqual(g.t, sent, atMost)
}

// leave stops all members, and returns the first error of Run.
func (g *passwordGroup) leave() error {
	g.stop()
	return g.running.Wait()
}

// passwordCounter counts the passwords that clients have written to their connections.
//
// etcd's own count of authentications would not do. On a busy machine, an authentication can take over a second. Its
// client then probes the nodes with authentications of no user, which cost no password check.
type passwordCounter struct {
	sent atomic.Int64
}

func (c *passwordCounter) HandleRPC(_ context.Context, event stats.RPCStats) {
	message, isSent := event.(*stats.OutPayload)
	if !isSent {
		return
	}

	if request, ok := message.Payload.(*pb.AuthenticateRequest); ok && request.GetPassword() != "" {
		c.sent.Add(1)
	}
}

func (*passwordCounter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }
func (*passwordCounter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context {
	return ctx
}
func (*passwordCounter) HandleConn(context.Context, stats.ConnStats) {}
