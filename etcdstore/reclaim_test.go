package etcdstore

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// In these tests a store really loses its lease, and its keeper starts the reclaim. Those in reclaim_race_test.go start
// it themselves.

// After an outage, etcd resets all leases to their full TTL, so the records still exist. The store moves them to a new
// lease before the old one is revoked, so that no partition is unowned in between.
func TestReclaim_AfterEtcdOutage(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	group := harness.Group(t)
	keeper := harness.StartKeeper(t, client, 4*time.Second)
	s := startStore(t, client, keeper)
	won := claimAll(t, s, group, "owner", harness.Partitions(20))
	require.NoError(t, won[0].Checkpoint(harness.Context(t), tenure.At(1)))

	// The store does not move this key, so its deletion shows when the old lease is revoked.
	old := trustedTerm(t, keeper)
	canary, err := client.Put(harness.Context(t), "/canary", "", clientv3.WithLease(old.ID()))
	require.NoError(t, err)

	// etcd is down until trust in the lease has ended.
	cluster.Node(0).Stop()
	<-old.Done()
	cluster.Node(0).Restart()

	// The store gets a new lease, keeps its partitions, and revokes the old one.
	next := trustedTerm(t, keeper)
	require.NotEqual(t, old.ID(), next.ID())
	requireKept(t, s, group, idsOf(won)...)
	require.Eventually(t, func() bool {
		found, err := client.Get(t.Context(), "/canary")
		return err == nil && len(found.Kvs) == 0
	}, harness.Timeout, 10*time.Millisecond)

	// In etcd's history, each record is put once on the new lease, and the revocation comes last.
	events := etcdEventsSince(t, client, "/", canary.Header.Revision+1)
	require.Len(t, events, len(won)+1)
	moved := map[string]bool{}
	for _, event := range events[:len(won)] {
		key := string(event.Kv.Key)
		require.Equal(t, mvccpb.PUT, event.Type, key)
		require.Equal(t, int64(next.ID()), event.Kv.Lease, key)
		moved[key] = true
	}
	require.Len(t, moved, len(won))
	require.Equal(t, "/canary", string(events[len(won)].Kv.Key))
	require.Equal(t, mvccpb.DELETE, events[len(won)].Type)

	// The claims have ended regardless. The owner continues with new ones.
	requireLost(t, won...)
	for _, claim := range claimAll(t, s, group, "owner", idsOf(won)) {
		require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(2)))
	}
}

// If the records have expired, the store recreates only those of partitions that it still wants and that have no other
// owner.
func TestReclaim_AfterRecordsExpired(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	group := harness.Group(t)
	s, proxy := startProxiedStore(t, cluster, 4*time.Second)
	other := startWithKeeper(t, cluster.Client(t))

	// The owner has partitions 0 to 7, after relinquishing 8 and releasing 9.
	won := claimAll(t, s, group, "owner", harness.Partitions(10))
	take(t, s, "", won[8])
	require.NoError(t, s.Release(harness.Context(t), won[9]))

	// The store is cut off until its records have expired. Its trust has ended before that (G2).
	old := trustedTerm(t, s.session.Keeper)
	proxy.Cut()
	awaitOwnerships(t, other, group, 0)
	require.Error(t, old.Err())

	// Another owner claims 0 to 2 and keeps them. It also claims 3, advances its checkpoint, and releases it.
	taken := claimAll(t, other, group, "other", []string{"0", "1", "2"})
	require.NoError(t, taken[0].Checkpoint(harness.Context(t), tenure.At(5)))
	visited := claimAll(t, other, group, "other", []string{"3"})[0]
	require.NoError(t, visited.Checkpoint(harness.Context(t), tenure.At(50)))
	require.NoError(t, other.Release(harness.Context(t), visited))

	// The network recovers, and the store reclaims. Its owner no longer wants 7.
	proxy.Heal(faultproxy.DropHeld)
	trustedTerm(t, s.session.Keeper)
	require.NoError(t, s.Release(harness.Context(t), won[7]))

	listed, err := s.ListOwnership(harness.Context(t), group)
	require.NoError(t, err)
	owners := map[string]string{}
	for _, ownership := range listed {
		owners[ownership.PartitionID] = ownership.OwnerID
	}
	require.Equal(t, map[string]string{
		"0": "other", "1": "other", "2": "other", "3": "owner", "4": "owner", "5": "owner", "6": "owner",
	}, owners)

	// The owner must claim again, and so it finds the checkpoint that the other owner has left in 3.
	requireLost(t, won...)
	again, err := s.Claim(harness.Context(t), group, "owner", harness.Partitions(7), nil)
	require.NoError(t, err)
	require.Equal(t, []string{"3", "4", "5", "6"}, idsOf(again))
	requireClaimStartsAt(t, again[0], 50)
}

// A process that was paused for longer than its TTL may write checkpoints while its store reclaims. Their rejection
// must not make the store forget the partitions, or the owner would have to wait for an audit to claim them again.
func TestReclaim_StoppedHandlersCanClaimAgain(t *testing.T) {
	t.Parallel()
	d := startDistantFor(t, 3*time.Second)
	partitions := harness.Partitions(20)
	won := d.own(t, partitions...)

	// The lease is lost, and the reclaim is about to send its request.
	reclaim := stallNextRequest(t, d.sent)
	revokeLease(t, d.direct, d.session.Keeper)
	reclaim.await()

	// The handlers' checkpoints get to etcd first, and are rejected.
	for _, claim := range won {
		require.ErrorIs(t, claim.Checkpoint(harness.Context(t), tenure.At(1)), tenure.ErrOwnershipLost)
	}

	// The owner's next claim waits for the reclaim, and wins all partitions.
	reclaim.resume()
	d.own(t, partitions...)
	requireKept(t, d.Store, d.group, partitions...)
}

// A reclaimed partition is reserved for its owner only for a while. A program that never claims it again would
// otherwise block all other owners.
func TestReclaim_PartitionsAreClaimedOrReleased(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		t.ownThenLoseLease(s, "0", "1", "2")
		requireKept(t.T, s.Store, t.group, "0", "1", "2")

		// The owner claims one partition again, and the reservation of the others ends.
		again := claimAll(t.T, s.Store, t.group, "owner", []string{"1"})[0]
		pass(reclaimedFor + time.Second)
		requireKept(t.T, s.Store, t.group, "1")
		require.NoError(t, again.Err())
	})
}

// Releasing a claim that has ended with its lease frees the reclaimed partition immediately.
func TestRelease_FreesReclaimedPartition(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		ended := t.ownThenLoseLease(s, "0", "1", "2")

		require.NoError(t, ended[0].Release(t.Context(), tenure.Position{}))
		requireKept(t.T, s.Store, t.group, "1", "2")
	})
}

// A handler that is slow to stop may release its claim after the owner has claimed the reclaimed partition again. That
// must not affect the new claim.
func TestRelease_LeavesNewClaimOfReclaimedPartition(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		ended := t.ownThenLoseLease(s, "0")[0]
		again := t.own(s, "owner")

		require.NoError(t, s.Release(t.Context(), ended))
		requireKept(t.T, s.Store, t.group, "0")
		require.NoError(t, again.Err())
	})
}

// Revisions of one etcd cluster mean nothing in another. A store that kept them would take the new cluster's responses
// for stale ones.
func TestReclaim_ForgetsOldCluster(t *testing.T) {
	t.Parallel()
	first := startEtcdWithHistory(t, 200)
	second := etcdtest.Start(t)
	group := harness.Group(t)
	s, proxy := startProxiedStore(t, first, 5*time.Second)
	won := claimAll(t, s, group, "owner", harness.Partitions(5))
	term := trustedTerm(t, s.session.Keeper)

	// The address now leads to another cluster, whose revisions are far behind.
	proxy.SetTarget(second.Node(0).Address())
	proxy.Reset()
	<-term.Done()

	// The store gets a lease there, and reclaims nothing.
	trustedTerm(t, s.session.Keeper)
	requireKept(t, s, group)
	requireLost(t, won...)

	// The owner starts afresh.
	again := claimAll(t, s, group, "owner", harness.Partitions(5))
	requireStoreMatchesEtcd(t, s, group)
	for _, claim := range again {
		_, found, err := claim.StartCheckpoint()
		require.NoError(t, err)
		require.False(t, found)
		require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(1)))
	}
}

// If the first lease in a new cluster is lost before its reclaim has run, the next reclaim must still know that the
// cluster has changed. Otherwise it would compare ETags from the old cluster with records in the new one.
func TestReclaim_ForgetsOldClusterAfterSecondLeaseLoss(t *testing.T) {
	t.Parallel()
	first := startEtcdWithHistory(t, 100)
	second := etcdtest.Start(t)
	operator := second.Client(t)
	group := harness.Group(t)
	s, proxy := startProxiedStore(t, first, 5*time.Second)
	claimAll(t, s, group, "owner", []string{"0"})

	// The cluster changes. The reclaim has to wait, because the term is held, as it is by a claim in flight.
	_, releaseTerm, err := s.session.HoldTerm(harness.Context(t))
	require.NoError(t, err)
	proxy.SetTarget(second.Node(0).Address())
	proxy.Reset()
	require.Eventually(t, s.session.IsReclaiming, harness.Timeout, time.Millisecond)

	// Meanwhile the lease in the new cluster is revoked, and the keeper grants another.
	granted, err := operator.Leases(harness.Context(t))
	require.NoError(t, err)
	require.Len(t, granted.Leases, 1)
	revoked := granted.Leases[0].ID
	_, err = operator.Revoke(harness.Context(t), revoked)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		current, err := operator.Leases(harness.Context(t))
		return err == nil && len(current.Leases) == 1 && current.Leases[0].ID != revoked
	}, harness.Timeout, time.Millisecond)

	// The reclaim runs, and keeps nothing.
	releaseTerm()
	trustedTerm(t, s.session.Keeper)
	requireKept(t, s, group)

	// The owner starts afresh.
	again := claimAll(t, s, group, "owner", []string{"0"})[0]
	require.NoError(t, again.Checkpoint(harness.Context(t), tenure.At(1)))
}

// ownThenLoseLease claims partitions, revokes the store's lease, and waits for the reclaim. It returns the claims,
// which have ended.
func (t *simulation) ownThenLoseLease(s simulatedStore, partitions ...string) []*Claim {
	t.Helper()
	won := claimAll(t.T, s.Store, t.group, "owner", partitions)

	revokeLease(t.T, t.direct, s.session.Keeper)
	require.ErrorIs(t, won[0].Err(), tenure.ErrLeaseGone)
	trustedTerm(t.T, s.session.Keeper)

	return won
}

// trustedTerm waits until the keeper has a term that can be trusted. After a lost lease, that includes the reclaim.
func trustedTerm(t *testing.T, keeper *lease.Keeper) *lease.Term {
	t.Helper()
	term, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)

	return term
}

// startProxiedStore starts a store that sends all its requests through a proxy, including the renewals of its lease.
func startProxiedStore(t *testing.T, cluster *etcdtest.Cluster, ttl time.Duration) (*Store, *faultproxy.Proxy) {
	t.Helper()
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	client := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()})

	return startStore(t, client, harness.StartKeeper(t, client, ttl)), proxy
}

// startEtcdWithHistory starts an etcd that is a number of revisions ahead of a new one.
func startEtcdWithHistory(t *testing.T, revisions int) *etcdtest.Cluster {
	t.Helper()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)

	for i := range revisions {
		_, err := client.Put(harness.Context(t), fmt.Sprint("/filler/", i), "")
		require.NoError(t, err)
	}

	return cluster
}
