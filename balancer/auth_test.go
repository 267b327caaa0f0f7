package balancer_test

import (
	"bufio"
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// TestAuth_MembersSurviveTokenInvalidation starts members concurrently, on an etcd where authentication is as expensive
// as in production. Then it restarts that etcd, which invalidates all tokens. No member may lose its lease or its
// partition.
func TestAuth_MembersSurviveTokenInvalidation(t *testing.T) {
	testkit.SkipUnderRace(t) // The race detector makes etcd too slow for its time limits.
	t.Parallel()
	etcd := etcdtest.StartProcesses(t, 1, func(cfg *embed.Config) { cfg.BcryptCost = embed.NewConfig().BcryptCost })
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")
	const members = 12
	f := &fleet{
		handled: make([]int, members), balanced: make(chan struct{}, 1), restarted: make(chan struct{}),
		written: make(chan error, members),
	}
	ctx, stop := context.WithCancel(t.Context())
	var running errgroup.Group
	for i := range members {
		running.Go(func() error { return f.run(ctx, i, etcd.Endpoints()) })
	}
	select {
	case <-f.balanced:
	case <-time.After(2 * time.Minute):
		t.Fatal("the partitions were not balanced")
	}
	require.LessOrEqual(t, countLogins(t, etcd.Endpoints()[0]), 2*members)
	starts := f.countStarts()

	etcd.Restart(0)
	close(f.restarted)
	for range members {
		select {
		case err := <-f.written:
			require.NoError(t, err)
		case <-time.After(2 * time.Minute):
			t.Fatal("a member cannot write")
		}
	}
	require.Equal(t, starts, f.countStarts(), "a member has lost its partition")
	require.LessOrEqual(t, countLogins(t, etcd.Endpoints()[0]), members)
	stop()
	require.NoError(t, running.Wait())
}

// fleet is a group with a partition for each member.
type fleet struct {
	balanced  chan struct{} // receives when each member has a partition
	restarted chan struct{} // closed when the members should write a checkpoint
	written   chan error

	mu      sync.Mutex
	handled []int // number of partitions, by member
	starts  int   // of handlers
}

func (f *fleet) run(ctx context.Context, member int, endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Username: "root", Password: "secret", DialTimeout: 2 * time.Minute,
		DialOptions: lease.DialOptions(), Logger: zap.NewNop(),
	})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	partitions := func(context.Context) (ids []string, err error) {
		for i := range f.handled {
			ids = append(ids, strconv.Itoa(i))
		}
		return ids, nil
	}
	m, err := balancer.New(client, tenure.NewGroup("orders", "billing"), partitions,
		func(ctx context.Context, p *balancer.Partition) error {
			f.change(member, 1)
			defer f.change(member, -1)
			select {
			case <-f.restarted:
				f.written <- p.Checkpoint(tenure.At(1))
				<-ctx.Done()
			case <-ctx.Done():
			}
			return nil
		}, &balancer.Options{LeaseTTL: time.Minute, OwnerID: strconv.Itoa(member)})
	if err != nil {
		return err
	}
	return m.Run(ctx)
}

func (f *fleet) change(member, by int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handled[member] += by
	f.starts += max(0, by)
	if !slices.ContainsFunc(f.handled, func(n int) bool { return n != 1 }) {
		select {
		case f.balanced <- struct{}{}:
		default:
		}
	}
}

func (f *fleet) countStarts() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.starts
}

// countLogins returns how many Authenticate calls etcd has started since it was started.
func countLogins(t *testing.T, endpoint string) int {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, endpoint+"/metrics", nil)
	require.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	const counter = `grpc_server_started_total{grpc_method="Authenticate",`
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), counter) {
			n, err := strconv.Atoi(lines.Text()[strings.LastIndex(lines.Text(), " ")+1:])
			require.NoError(t, err)
			t.Logf("%d logins", n)
			return n
		}
	}
	t.Fatal("etcd does not count logins")
	return 0
}
