package etcdstore

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// TestReclaim_AfterEtcdOutage stops etcd for longer than the TTL. The restart resets the lease to its full TTL, so the
// records still exist.
func TestReclaim_AfterEtcdOutage(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	client := cluster.Client(t)
	keeper := harness.StartKeeper(t, client, 4*time.Second)
	s := startStore(t, client, keeper)
	won := claimAll(t, s, group, "owner", harness.Partitions(20))
	require.NoError(t, won[0].Checkpoint(harness.Context(t), tenure.At(1)))
	old, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)
	// This key is on the old lease but not claimed, so it is deleted when that lease is revoked.
	canary, err := client.Put(harness.Context(t), "/canary", "", clientv3.WithLease(old.ID()))
	require.NoError(t, err)

	cluster.Node(0).Stop()
	<-old.Done()
	cluster.Node(0).Restart()

	next, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)
	require.NotEqual(t, old.ID(), next.ID())
	requireKept(t, s, group, idsOf(won)...)

	// In revision order, each partition is put once on the new lease, and only then is the old lease revoked.
	moved := map[string]bool{}
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	for resp := range client.Watch(ctx, "/", clientv3.WithRange("0"), clientv3.WithRev(canary.Header.Revision+1)) {
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			key := string(e.Kv.Key)
			if key == "/canary" {
				require.Equal(t, mvccpb.DELETE, e.Type)
				require.Len(t, moved, len(won), "the old lease was revoked before all was reclaimed")
				cancel()
				continue
			}
			if strings.Contains(key, "/notice/") {
				continue
			}
			require.Equal(t, mvccpb.PUT, e.Type, key)
			require.Equal(t, int64(next.ID()), e.Kv.Lease, key)
			require.False(t, moved[key], key)
			moved[key] = true
		}
	}
	require.Len(t, moved, len(won))

	requireLost(t, won...)
	for _, o := range claimAll(t, s, group, "owner", idsOf(won)) {
		require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(2)))
	}
}

// TestReclaim_AfterRecordsExpired cuts a store off until its lease has expired and other owners have claimed some of
// its partitions.
func TestReclaim_AfterRecordsExpired(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	far := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()})
	keeper := harness.StartKeeper(t, far, 4*time.Second)
	s := startStore(t, far, keeper)
	other := startStore(t, direct, harness.StartKeeper(t, direct, 10*time.Second))
	won := claimAll(t, s, group, "owner", harness.Partitions(10))
	take(t, s, "", won[8]) // It is relinquished.
	require.NoError(t, s.Release(harness.Context(t), won[9]))
	old, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)

	proxy.Cut()
	awaitOwnerships(t, other, group, 0)
	require.Error(t, old.Err(), "trust ends before the records go")
	taken := claimAll(t, other, group, "other", []string{"0", "1", "2"})
	require.NoError(t, taken[0].Checkpoint(harness.Context(t), tenure.At(5)))
	// This owner came and went, and left a checkpoint that the store's readers have not seen.
	gone := claimAll(t, other, group, "other", []string{"3"})[0]
	require.NoError(t, gone.Checkpoint(harness.Context(t), tenure.At(50)))
	require.NoError(t, other.Release(harness.Context(t), gone))
	proxy.Heal(faultproxy.DropHeld)

	_, err = keeper.Term(harness.Context(t))
	require.NoError(t, err)
	require.NoError(t, s.Release(harness.Context(t), won[7]), "its owner does not want it any more")
	listed, err := s.ListOwnership(harness.Context(t), group)
	require.NoError(t, err)
	owners := map[string]string{}
	for _, o := range listed {
		owners[o.PartitionID] = o.OwnerID
	}
	require.Equal(t, map[string]string{
		"0": "other", "1": "other", "2": "other", "3": "owner", "4": "owner", "5": "owner", "6": "owner",
	}, owners)
	requireLost(t, won...)
	again, err := s.Claim(harness.Context(t), group, "owner", harness.Partitions(7), nil)
	require.NoError(t, err)
	require.Equal(t, []string{"3", "4", "5", "6"}, idsOf(again))
	start, _, err := again[0].StartCheckpoint()
	require.NoError(t, err)
	require.EqualValues(t, 50, start.Position.SequenceNumber(), "what another owner has left")
}

// reclaimTest is a store behind a faulty network, and the term to which its partitions are to be moved.
func reclaimTest(t *testing.T) (d *distant, next *lease.Keeper, term *lease.Term, won []*Claim) {
	t.Helper()
	d = startDistant(t)
	// Otherwise it would find that the records have left the lease that it still has.
	d.Session().Manage()
	won = claimAll(t, d.Store, d.group, "owner", harness.Partitions(20))
	next = harness.StartKeeper(t, d.direct, 10*time.Second)
	term, err := next.Term(harness.Context(t))
	require.NoError(t, err)
	return d, next, term, won
}

// TestReclaim_RetryAfterLostResponse drops the response after etcd has moved the partitions, and then retries as the
// keeper would.
func TestReclaim_RetryAfterLostResponse(t *testing.T) {
	t.Parallel()
	d, _, term, won := reclaimTest(t)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var err error
	returned := d.dropResponses(t, len(won), func() { err = d.reclaim(ctx, term, tenure.ErrUnreachable) })
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	resp, err := d.direct.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	d.road.LoseConnection()
	require.NoError(t, d.audit(harness.Context(t), term), "it leaves alone what the next attempt needs")
	require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))
	requireKept(t, d.Store, d.group, idsOf(won)...)
	for _, e := range ownershipEvents(t, d, resp.Header.Revision+1) {
		require.Equal(t, mvccpb.PUT, e.Type, "nothing was free in between")
	}
}

// ownershipEvents returns what happened to a group's ownerships from a revision on up to now.
func ownershipEvents(t *testing.T, d *distant, revision int64) (events []*clientv3.Event) {
	t.Helper()
	end := d.session.Keys.Key(d.group, record.KindOwnership, "~end")
	_, err := d.direct.Put(harness.Context(t), end, "")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	prefix := d.session.Keys.Key(d.group, record.KindOwnership, "")
	for resp := range d.direct.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			if string(e.Kv.Key) == end {
				return events
			}
			events = append(events, e)
		}
	}
	return events
}

// TestRelease_DuringReclaim releases partitions while they are being reclaimed, before or after etcd has moved them.
// Either way, they must end up unowned.
func TestRelease_DuringReclaim(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before", "after"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			d, _, term, won := reclaimTest(t)
			var once atomic.Bool
			var releasing error
			release := func(*pb.TxnRequest) {
				if once.CompareAndSwap(false, true) {
					releasing = d.Release(harness.Context(t), won[:5]...)
				}
			}
			if when == "before" {
				d.sent.SetHooks(release, nil)
			} else {
				d.sent.SetHooks(nil, release)
			}
			require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))
			require.NoError(t, releasing)
			awaitOwnerships(t, d.near, d.group, len(won)-5)
			requireKept(t, d.Store, d.group, idsOf(won[5:])...)
		})
	}
}

// A process was paused for longer than its TTL. Its handlers write checkpoints while the store reclaims the partitions,
// and stop because the checkpoints are rejected. The process can claim the partitions again without waiting for an
// audit.
func TestReclaim_StoppedHandlersCanClaimAgain(t *testing.T) {
	t.Parallel()
	d := startDistantFor(t, 3*time.Second)
	ids := harness.Partitions(20)
	won := claimAll(t, d.Store, d.group, "owner", ids)
	var once atomic.Bool
	d.sent.SetHooks(func(*pb.TxnRequest) {
		if !once.CompareAndSwap(false, true) {
			return
		}
		for _, o := range won {
			assert.ErrorIs(t, o.Checkpoint(harness.Context(t), tenure.At(1)), tenure.ErrOwnershipLost)
		}
	}, nil)
	revokeLease(t, d.direct, d.session.Keeper)
	claimAll(t, d.Store, d.group, "owner", ids) // once all has been reclaimed
	requireKept(t, d.Store, d.group, ids...)
}

// The store has reclaimed its partitions twice. Releasing the original claims still releases the partitions. Otherwise
// they would stay owned by a consumer that has stopped.
func TestRelease_AfterTwoReclaims(t *testing.T) {
	t.Parallel()
	d, _, term, won := reclaimTest(t)
	require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))
	next, err := harness.StartKeeper(t, d.direct, 10*time.Second).Term(harness.Context(t))
	require.NoError(t, err)
	require.NoError(t, d.reclaim(harness.Context(t), next, tenure.ErrUnreachable))
	requireKept(t, d.Store, d.group, idsOf(won)...)
	last := at(1)
	require.ErrorIs(t, won[0].ReleaseWithCheckpoint(harness.Context(t), last), tenure.ErrOwnershipLost,
		"without its last checkpoint")
	require.NoError(t, d.Release(harness.Context(t), won...))
	awaitOwnerships(t, d.near, d.group, 0)
	requireKept(t, d.Store, d.group)
	numbers, _ := sequences(t, d.direct, d.Store, d.group)
	require.Empty(t, numbers)
}

// TestReclaim_FailsOnRevokedLease moves partitions to a lease that is gone, although its term has not noticed yet.
func TestReclaim_FailsOnRevokedLease(t *testing.T) {
	t.Parallel()
	d, next, term, won := reclaimTest(t)
	_, err := d.direct.Revoke(harness.Context(t), term.ID())
	require.NoError(t, err)
	require.ErrorIs(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable), tenure.ErrLeaseGone)
	require.Len(t, kept(d.Store, d.group), len(won), "the old lease must not be revoked yet")
	<-term.Done()
	term, err = next.Term(harness.Context(t))
	require.NoError(t, err)
	require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))
	requireKept(t, d.Store, d.group, idsOf(won)...)
}

// In TestReclaim_IncludesClaimsInFlight, a claim succeeds under the old lease while the reclaim starts.
func TestReclaim_IncludesClaimsInFlight(t *testing.T) {
	t.Parallel()
	d, _, term, won := reclaimTest(t)
	var claimed []*Claim
	var claiming, takingOver error
	var begun sync.WaitGroup
	returned := d.dropResponses(t, 1, func() {
		claimed, claiming = d.Claim(harness.Context(t), d.group, "owner", []string{"more"}, nil)
	})
	begun.Go(func() { takingOver = d.reclaim(harness.Context(t), term, tenure.ErrUnreachable) })
	require.Eventually(t, d.session.IsReclaiming, harness.Timeout, time.Millisecond)
	d.road.Deliver()
	returned.Wait()
	begun.Wait()
	require.NoError(t, claiming)
	require.Len(t, claimed, 1)
	require.NoError(t, takingOver)
	requireKept(t, d.Store, d.group, append(idsOf(won), "more")...)
	resp, err := d.direct.Get(harness.Context(t), d.session.Keys.Key(d.group, record.KindOwnership, "more"))
	require.NoError(t, err)
	require.Equal(t, int64(term.ID()), resp.Kvs[0].Lease)
}

// A reclaim that waits for claims in flight honors its context: the keeper may be closing, or may have lost the next
// lease as well.
func TestReclaim_HonorsContextWhileWaiting(t *testing.T) {
	t.Parallel()
	d, _, term, won := reclaimTest(t)
	returned := d.dropResponses(t, 1, func() {
		_, err := d.Claim(harness.Context(t), d.group, "owner", []string{"more"}, nil)
		require.NoError(t, err)
	})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, d.reclaim(ctx, term, tenure.ErrUnreachable), context.DeadlineExceeded)
	d.road.Deliver()
	returned.Wait()
	require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))
	requireKept(t, d.Store, d.group, append(idsOf(won), "more")...)
}

// TestReclaim_ForgetsOldCluster points a store at another etcd cluster, whose revisions are far behind.
func TestReclaim_ForgetsOldCluster(t *testing.T) {
	t.Parallel()
	first, second, group := etcdtest.Start(t), etcdtest.Start(t), harness.Group(t)
	direct := first.Client(t)
	for i := range 200 {
		_, err := direct.Put(harness.Context(t), fmt.Sprint("/filler/", i), "")
		require.NoError(t, err)
	}
	proxy := faultproxy.New(t, first.Node(0).Address())
	client := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()})
	keeper := harness.StartKeeper(t, client, 5*time.Second)
	s := startStore(t, client, keeper)
	won := claimAll(t, s, group, "owner", harness.Partitions(5))
	term, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)

	proxy.SetTarget(second.Node(0).Address())
	proxy.Reset()
	<-term.Done()
	_, err = keeper.Term(harness.Context(t))
	require.NoError(t, err)
	requireKept(t, s, group) // Nothing was reclaimed.
	requireLost(t, won...)

	// The store starts afresh in this cluster, however low its revisions are.
	again := claimAll(t, s, group, "owner", harness.Partitions(5))
	requireNobodyIdle(t, s, group)
	for _, o := range again {
		_, found, err := o.StartCheckpoint()
		require.NoError(t, err)
		require.False(t, found)
		require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(1)))
	}
}

// TestReclaim_ForgetsOldClusterAfterSecondLeaseLoss loses the first lease in the new cluster before the store has
// reclaimed. The store must not compare ETags from the old cluster with records in the new one.
func TestReclaim_ForgetsOldClusterAfterSecondLeaseLoss(t *testing.T) {
	t.Parallel()
	first, second, group := etcdtest.Start(t), etcdtest.Start(t), harness.Group(t)
	for i := range 100 {
		_, err := first.Client(t).Put(harness.Context(t), fmt.Sprint("/filler/", i), "")
		require.NoError(t, err)
	}
	proxy, direct := faultproxy.New(t, first.Node(0).Address()), second.Client(t)
	client := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()})
	keeper := harness.StartKeeper(t, client, 5*time.Second)
	s := startStore(t, client, keeper)
	claimAll(t, s, group, "owner", []string{"0"})

	_, release, err := s.session.HoldTerm(harness.Context(t)) // as a claim does
	require.NoError(t, err)
	proxy.SetTarget(second.Node(0).Address())
	proxy.Reset()
	require.Eventually(t, s.session.IsReclaiming, harness.Timeout, time.Millisecond)
	granted, err := direct.Leases(harness.Context(t))
	require.NoError(t, err)
	require.Len(t, granted.Leases, 1)
	_, err = direct.Revoke(harness.Context(t), granted.Leases[0].ID)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		now, err := direct.Leases(harness.Context(t))
		return err == nil && len(now.Leases) == 1 && now.Leases[0].ID != granted.Leases[0].ID
	}, harness.Timeout, time.Millisecond)
	release()

	_, err = keeper.Term(harness.Context(t))
	require.NoError(t, err)
	requireKept(t, s, group)
	require.NoError(t, claimAll(t, s, group, "owner", []string{"0"})[0].Checkpoint(harness.Context(t), tenure.At(1)))
}

// TestReclaim_FailuresLeakNoState repeatedly tries to move partitions to a lease that is gone.
func TestReclaim_FailuresLeakNoState(t *testing.T) {
	t.Parallel()
	d, _, term, won := reclaimTest(t)
	_, err := d.direct.Revoke(harness.Context(t), term.ID())
	require.NoError(t, err)
	for range 20 {
		require.ErrorIs(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable), tenure.ErrLeaseGone)
	}
	d.mu.Lock()
	for key, k := range d.entries {
		require.Nil(t, k.late, "no copy of the claim of %s can be won", key)
	}
	d.mu.Unlock()
	require.Len(t, kept(d.Store, d.group), len(won))
}

// In TestReclaim_DropsStaleStateAfterLostResponse, another owner claims, advances and releases a partition while the
// lease is lost. A reclaim then puts the record again, and its response is lost. The state of the earlier claim is
// stale.
func TestReclaim_DropsStaleStateAfterLostResponse(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	require.NoError(t, won.Checkpoint(harness.Context(t), tenure.At(100)))
	term, err := harness.StartKeeper(t, d.direct, 10*time.Second).Term(harness.Context(t))
	require.NoError(t, err)
	_, err = d.direct.Delete(harness.Context(t), d.session.Keys.Key(d.group, record.KindOwnership, "0"))
	require.NoError(t, err)
	other := claimAll(t, d.near, d.group, "other", []string{"0"})[0]
	last := at(500)
	require.NoError(t, other.ReleaseWithCheckpoint(harness.Context(t), last))

	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	returned := d.dropResponses(t, 1, func() { err = d.reclaim(ctx, term, tenure.ErrUnreachable) })
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	d.road.LoseConnection()
	require.NoError(t, d.reclaim(harness.Context(t), term, tenure.ErrUnreachable))

	requireLost(t, won)
	start, found, err := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0].StartCheckpoint()
	require.NoError(t, err)
	require.True(t, found)
	require.EqualValues(t, 500, start.Position.SequenceNumber())
	numbers, _ := sequences(t, d.direct, d.near, d.group)
	require.Equal(t, map[string]int64{"0": 500}, numbers)
}

// A program loses its lease, and then releases or claims what the store has kept for it. If it does neither, the store
// releases the partitions after a while.
func TestReclaim_PartitionsAreClaimedOrReleased(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		group := harness.Group(t)
		keeper, err := lease.NewKeeper(t.Context(), client, &lease.Options{Clock: testkit.Clock()})
		require.NoError(t, err)
		s := startStore(t, client, keeper)
		won := claimAll(t, s, group, "owner", harness.Partitions(3))
		revokeLease(t, client, keeper)
		require.ErrorIs(t, won[0].Err(), tenure.ErrLeaseGone)
		_, err = keeper.Term(t.Context()) // once all has been reclaimed
		require.NoError(t, err)
		requireKept(t, s, group, "0", "1", "2")

		require.NoError(t, won[0].Release(t.Context(), tenure.Position{}))
		again := claimAll(t, s, group, "owner", []string{"1"})[0]
		require.NoError(t, s.Release(t.Context(), won[1])) // Late: the owner has claimed the partition again.
		requireKept(t, s, group, "1", "2")
		<-time.After(reclaimedFor + time.Second)
		requireKept(t, s, group, "1")
		require.NoError(t, again.Err())
	})
}

// etcd has revoked the lease, and the keeper does not know it yet. A claim finds out, and claims under the next lease.
func TestClaim_RetriesUnderNextLease(t *testing.T) {
	t.Parallel()
	for _, others := range [][]string{nil, {"unowned"}} {
		t.Run(fmt.Sprint("with ", len(others), " others"), func(t *testing.T) {
			t.Parallel()
			client, group := etcdtest.NewClient(t, etcdtest.Shared()), harness.Group(t)
			s := startStore(t, client, harness.StartKeeper(t, client, time.Minute))
			before := claimAll(t, s, group, "owner", harness.Partitions(2))
			term, err := s.session.Keeper.Term(harness.Context(t))
			require.NoError(t, err)
			_, err = client.Revoke(harness.Context(t), term.ID())
			require.NoError(t, err)
			owned := claimAll(t, s, group, "owner", append(harness.Partitions(2), others...))
			require.Error(t, term.Err())
			requireLost(t, before...)
			require.NoError(t, owned[0].Checkpoint(harness.Context(t), tenure.At(1)))
		})
	}
}
