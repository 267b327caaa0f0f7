//go:build integration

package integration_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/lease"
)

// Whether a real leader revokes leases when it resumes depends on a race. To etcd's other nodes and to clients, its
// request looks like any other revocation, so these tests hold a real election, and then send that request themselves.

// holdoverTTL gives the work a stop timeout of 3 s, so that a busy machine excuses nothing.
const holdoverTTL = 30 * time.Second

// The user may access only the prefix of the group and the lock.
func TestHoldover_WorksWithPassword(t *testing.T) {
	t.Parallel()

	const password = "secret"
	as := func(user string) func(*clientv3.Config) {
		return func(config *clientv3.Config) {
			config.Username = user
			config.Password = password
			config.DialOptions = lease.DialOptions()
		}
	}

	etcd := etcdtest.StartCluster(t, 3, etcdtest.Defaults)
	etcdtest.EnableAuth(t, etcd.Client(t), password,
		etcdtest.Grant{User: "billing", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermReadWrite)})

	requireNoOverlap(t, etcd, etcd.Client(t, as("root")), func() *clientv3.Client { return etcd.Client(t, as("billing")) })
}

func TestHoldover_WorksBehindProxy(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartCluster(t, 3, etcdtest.Defaults)
	proxy := startProxy(t, strings.Join([]string{etcd.Node(0).Address(), etcd.Node(1).Address()}, ","))

	requireNoOverlap(t, etcd, etcd.Client(t), func() *clientv3.Client {
		return etcdtest.NewClient(t, []string{proxy.Address})
	})
}

// requireNoOverlap runs two members and two candidates for a lock, and revokes the leases of the first of each after an
// election. operator may read and revoke everything.
func requireNoOverlap(
	t *testing.T, etcd *etcdtest.Cluster, operator *clientv3.Client, connect func() *clientv3.Client,
) {
	t.Helper()

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	work := &exclusiveWork{t: t, over: ctx.Done(), running: make(map[string]string)}
	start := func(ownerID string) (leave context.CancelFunc) {
		ctx, leave := context.WithCancel(ctx)
		client := connect()
		running.Go(func() { work.runMember(ctx, client, ownerID) })
		running.Go(func() { work.runCandidate(ctx, client, ownerID) })

		return leave
	}

	// Ann owns the partition and holds the lock, and Bob waits for both.
	annLeaves := start("ann")
	work.awaitOwner("ann")
	annsLeases := leasesOf(t, operator, "/member/ann", "/lock/")
	start("bob")
	require.Eventually(t, func() bool { return len(leasesOf(t, operator, "/member/", "/lock/")) == 4 },
		awaitTimeout, pollInterval)

	// After an election, they put holdovers. Only the keys of those have a dot.
	transferLeadership(t, etcd)
	require.Eventually(t, func() bool { return len(leasesOf(t, operator, ".")) == 4 }, awaitTimeout, pollInterval)
	awaitKeepAlive(t, operator, leasesOf(t, operator, ".")[0])

	// Ann begins to drain, and then loses her leases. Bob starts only when she has stopped.
	annLeaves()
	for _, id := range annsLeases {
		_, err := operator.Revoke(t.Context(), id)
		require.NoError(t, err)
	}

	work.awaitOwner("bob")
}

// transferLeadership makes a follower the leader. It uses no client, so it needs no password.
func transferLeadership(t *testing.T, etcd *etcdtest.Cluster) {
	t.Helper()

	follower := etcd.Node(0).Server().Server
	if follower.Leader() == follower.MemberID() {
		follower = etcd.Node(1).Server().Server
	}

	require.NoError(t, follower.MoveLeader(t.Context(), follower.Lead(), uint64(follower.MemberID())))
}

// leasesOf returns the leases of the keys that contain one of the texts.
func leasesOf(t *testing.T, client *clientv3.Client, texts ...string) (ids []clientv3.LeaseID) {
	t.Helper()

	found, err := client.Get(t.Context(), "/", clientv3.WithPrefix())
	require.NoError(t, err)

	for _, kv := range found.Kvs {
		if slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(string(kv.Key), text) }) {
			ids = append(ids, clientv3.LeaseID(kv.Lease))
		}
	}

	return ids
}

// awaitKeepAlive waits until a lease is provably renewed: it has more time left than before.
func awaitKeepAlive(t *testing.T, client *clientv3.Client, id clientv3.LeaseID) {
	t.Helper()

	lowest := int64(holdoverTTL / time.Second)
	require.Eventually(t, func() bool {
		response, err := client.TimeToLive(t.Context(), id)
		if err != nil {
			return false
		}

		lowest = min(lowest, response.TTL)
		return response.TTL > lowest
	}, awaitTimeout, pollInterval)
}

// exclusiveWork is the work under one partition and one lock. It fails the test if two owners overlap.
type exclusiveWork struct {
	t    *testing.T
	over <-chan struct{} // closed when the test ends

	mu      sync.Mutex
	running map[string]string // the owner ID, by "partition" or "lock"
}

func (w *exclusiveWork) runMember(ctx context.Context, client *clientv3.Client, ownerID string) {
	member, err := balancer.New(client, tenure.NewGroup("orders", "billing"), balancer.Fixed("0"),
		func(_ context.Context, p *balancer.Partition) error {
			w.run(p.Owned(), "partition", ownerID)
			return nil
		},
		&balancer.Options{OwnerID: ownerID, LeaseTTL: holdoverTTL, DrainTimeout: time.Hour, Logger: zap.NewNop()})

	if assert.NoError(w.t, err) {
		assert.NoError(w.t, member.Run(ctx))
	}
}

func (w *exclusiveWork) runCandidate(ctx context.Context, client *clientv3.Client, ownerID string) {
	err := lease.WithLock(ctx, client, "/tenure/v1/lock", func(_ context.Context, lock *lease.Lock) error {
		w.run(lock.Owned(), "lock", ownerID)
		return nil
	}, &lease.LockOptions{LeaseTTL: holdoverTTL, Logger: zap.NewNop()})

	assert.True(w.t, errors.Is(err, lease.ErrLockLost) || retry.IsOnlyCancellation(ctx, err), "%v", err)
}

// run works until owned is canceled, and then needs a tenth of the stop timeout.
func (w *exclusiveWork) run(owned context.Context, name, ownerID string) {
	w.mu.Lock()
	assert.Empty(w.t, w.running[name], "%s starts under the %s", ownerID, name)
	w.running[name] = ownerID
	w.mu.Unlock()

	select {
	case <-owned.Done():
		testkit.Sleep(w.t, holdoverTTL/100)
	case <-w.over:
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	delete(w.running, name)
}

func (w *exclusiveWork) awaitOwner(ownerID string) {
	w.t.Helper()

	require.Eventually(w.t, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()

		return w.running["partition"] == ownerID && w.running["lock"] == ownerID
	}, awaitTimeout, pollInterval)
}
