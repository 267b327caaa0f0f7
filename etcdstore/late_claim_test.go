package etcdstore

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

// A copy of a claim that reaches etcd after its call has returned either loses, or its record is deleted. Otherwise the
// store's lease would keep a partition owned for which no handler runs.
func TestClaim_LateCopiesLeaveNoOrphans(t *testing.T) {
	t.Parallel()
	cluster, reached := network.StartEtcd(t)

	t.Run("claim is canceled", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)

		// The caller gives up while the network delays its claims.
		late := f.claimWithDelayedCopies(nil)
		late.cancelCalls()
		f.requireCallsCanceled()
		late.loseConnection()

		// The partitions are still unowned, so the copies win. The store must delete their records.
		won := late.deliver()
		require.GreaterOrEqual(t, won, len(f.partitions))
		f.awaitOrphansDeleted(late, won)
		f.requireUnowned()
	})

	t.Run("steal is canceled", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)
		others := f.claimForOtherOwner()

		// The caller gives up while the network delays its claims.
		late := f.claimWithDelayedCopies(&ClaimOptions{Steal: others})
		late.cancelCalls()
		f.requireCallsCanceled()
		late.loseConnection()

		// The other owner's records are unchanged, so the copies replace them. The store must delete the new ones.
		won := late.deliver()
		require.GreaterOrEqual(t, won, len(f.partitions))
		f.awaitOrphansDeleted(late, won)
		f.requireUnowned()
	})

	t.Run("claim is retried", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)

		// The network delays the first copy of each claim. Its retry wins.
		late := f.claimWithDelayedCopies(nil)
		late.loseConnection()
		f.requireCallsWon()
		late.requireRetriesApplied()

		// The copies expect no record, so they lose, and the owner keeps its partitions.
		require.Zero(t, late.deliver())
		requireKept(t, f.store, f.group, f.partitions...)
	})

	t.Run("steal is retried", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)
		others := f.claimForOtherOwner()

		// The network delays the first copy of each claim. Its retry wins.
		late := f.claimWithDelayedCopies(&ClaimOptions{Steal: others})
		late.loseConnection()
		f.requireCallsWon()
		late.requireRetriesApplied()

		// The copies expect the other owner's records, so they lose, and the owner keeps its partitions.
		require.Zero(t, late.deliver())
		requireKept(t, f.store, f.group, f.partitions...)
	})

	t.Run("claim is retried and released", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)

		// The network delays the first copy of each claim. Its retry wins, and the owner releases the partition.
		late := f.claimWithDelayedCopies(nil)
		late.loseConnection()
		f.requireCallsWon()
		late.requireRetriesApplied()
		f.release()

		// "There is no record" is true again, so the copies win. The store must delete their records.
		won := late.deliver()
		require.GreaterOrEqual(t, won, len(f.partitions))
		f.awaitOrphansDeleted(late, won)
		f.requireUnowned()
	})

	t.Run("steal is retried and released", func(t *testing.T) {
		t.Parallel()
		f := newLateClaims(t, cluster, reached)
		others := f.claimForOtherOwner()

		// The network delays the first copy of each claim. Its retry wins, and the owner releases the partition.
		late := f.claimWithDelayedCopies(&ClaimOptions{Steal: others})
		late.loseConnection()
		f.requireCallsWon()
		late.requireRetriesApplied()
		f.release()

		// The copies expect the revisions of the other owner's records, which never recur, so they lose.
		require.Zero(t, late.deliver())
		f.requireUnowned()
	})
}

// A claim that its owner's release has overtaken finds no record, and puts one. The store deletes that record before
// the call returns, or it would block other owners until the next audit.
func TestClaim_OvertakenByReleaseLeavesNoOrphan(t *testing.T) {
	t.Parallel()
	for name, options := range map[string]*ClaimOptions{"a confirmation": nil, "a restart": {Restart: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				s := t.start()
				other := t.start()
				claim := t.own(s, "ann")

				// The first audit passes. The next is not due before the test ends, so no audit can delete the record.
				pass(time.Second)

				// The owner claims its partition again, and the network delays the request.
				late := s.late.hold(claim.key)
				var claiming sync.WaitGroup
				claiming.Go(func() { _, _ = s.Claim(t.Context(), t.group, "ann", []string{"0"}, options) })
				<-late.sent

				// The owner's release reaches etcd first.
				require.NoError(t, claim.Release(t.Context(), tenure.Position{}))
				late.deliver()
				claiming.Wait()

				// The partition is unowned, so another process gets it immediately.
				t.own(other, "bob")
			})
		})
	}
}

// If a slow claim puts its record in the place of a later claim's, the later one ends: its fence no longer holds.
func TestClaim_LostWhenReplacedByLateClaim(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		first := t.own(s, "ann")

		// The owner restarts, and the network delays the request.
		late := s.delayClaimCopy()
		var claiming sync.WaitGroup
		claiming.Go(func() { _, _ = s.Claim(t.Context(), t.group, "ann", []string{"0"}, &ClaimOptions{Restart: true}) })
		<-late.sent

		// Meanwhile, the owner releases the partition and claims it again. An operator deletes the new record.
		require.NoError(t, first.Release(t.Context(), tenure.Position{}))
		second := t.own(s, "ann")
		t.deleteRecord(second)

		// The restart arrives, finds no record, and puts its own.
		late.deliver()
		claiming.Wait()
		require.ErrorIs(t, second.Err(), tenure.ErrOwnershipLost)
	})
}

// A delayed copy of a claim can arrive at any time until the lease is gone. If it takes the place of a later claim's
// record, the keys on the lease stay the same. That is why the store remembers such partitions after their release.
func TestAudit_FindsVeryLateClaim(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		// The network delays the first copy of a claim. Its retry wins, and the owner releases the partition.
		late := s.delayClaimCopy()
		first := t.own(s, "ann")
		require.NoError(t, first.Release(t.Context(), tenure.Position{}))

		// Many audits later, the owner claims the partition again. An operator deletes the record, and the copy wins.
		pass(time.Minute)
		second := t.own(s, "ann")
		t.deleteRecord(second)
		late.deliver()

		// The next audit ends the claim, and deletes the copy's record.
		require.NoError(t, s.Audit(t.Context()))
		require.ErrorIs(t, second.Err(), tenure.ErrOwnershipLost)
		require.Nil(t, t.etcd.Value(second.key))
	})
}

// delayClaimCopy delays the next request that can put an ownership record.
func (s simulatedStore) delayClaimCopy() *lateRequest { return s.late.hold(`"claim_id"`) }

// lateClaims is a store that claims each of many partitions in a separate call, over a [lateNetwork].
type lateClaims struct {
	t          *testing.T
	network    *lateNetwork
	store      *Store
	group      tenure.Group
	partitions []string

	// The calls, and their results in the order of partitions.
	calls sync.WaitGroup
	won   [][]*Claim
	errs  []error
}

func newLateClaims(t *testing.T, cluster *etcdtest.Cluster, reached *network.TxnCounter) *lateClaims {
	t.Helper()
	n := newLateNetwork(t, cluster, reached)

	return &lateClaims{
		t:          t,
		network:    n,
		store:      startStore(t, n.route.Client, harness.StartKeeper(t, n.direct, 10*time.Second)),
		group:      harness.Group(t),
		partitions: harness.Partitions(testkit.SoakTrials(t, lateCopies)),
	}
}

// claimForOtherOwner makes another store claim all partitions, and returns its records.
func (f *lateClaims) claimForOtherOwner() []tenure.Ownership {
	f.t.Helper()
	other := startWithKeeper(f.t, f.network.direct)

	var records []tenure.Ownership
	for _, claim := range claimAll(f.t, other, f.group, "other", f.partitions) {
		records = append(records, claim.Record())
	}

	return records
}

// claimWithDelayedCopies starts the calls, and returns when the network holds the first copy of each claim.
func (f *lateClaims) claimWithDelayedCopies(options *ClaimOptions) *heldCopies {
	f.t.Helper()
	f.won = make([][]*Claim, len(f.partitions))
	f.errs = make([]error, len(f.partitions))

	return f.network.delay(len(f.partitions), []*Store{f.store}, func(ctx context.Context) {
		for i, id := range f.partitions {
			f.calls.Go(func() { f.won[i], f.errs[i] = f.store.Claim(ctx, f.group, "owner", []string{id}, options) })
		}
	})
}

// requireCallsCanceled requires that each call returns an unknown outcome, and no claim.
func (f *lateClaims) requireCallsCanceled() {
	f.t.Helper()
	f.calls.Wait()

	for i, id := range f.partitions {
		require.ErrorIs(f.t, f.errs[i], tenure.ErrOutcomeUnknown, "partition %s", id)
		require.ErrorIs(f.t, f.errs[i], context.Canceled, "partition %s", id)
		require.Empty(f.t, f.won[i], "partition %s", id)
	}
}

// requireCallsWon requires that each call returns exactly one claim, of its partition.
func (f *lateClaims) requireCallsWon() {
	f.t.Helper()
	f.calls.Wait()

	for i, id := range f.partitions {
		require.NoError(f.t, f.errs[i], "partition %s", id)
		require.Equal(f.t, []string{id}, idsOf(f.won[i]))
	}
}

// release releases the partitions that the calls have won.
func (f *lateClaims) release() {
	f.t.Helper()
	require.NoError(f.t, f.store.Release(harness.Context(f.t), slices.Concat(f.won...)...))
}

// awaitOrphansDeleted waits until this many ownership records have been deleted since the late copies were delivered,
// and requires that as many were put.
func (f *lateClaims) awaitOrphansDeleted(late *heldCopies, orphans int) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(f.t))
	defer cancel()

	prefix := f.store.session.Keys.Key(f.group, record.KindOwnership, "")
	changes := f.network.direct.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(late.deliveredAfter+1))

	events := map[mvccpb.Event_EventType]int{}
	for response := range changes {
		require.NoError(f.t, response.Err())
		for _, event := range response.Events {
			events[event.Type]++
		}

		if events[mvccpb.DELETE] >= orphans {
			break
		}
	}

	require.Equal(f.t, orphans, events[mvccpb.DELETE], "records that were deleted")
	require.Equal(f.t, orphans, events[mvccpb.PUT], "records that were put")
}

// requireUnowned requires that no partition has a record, and that the store keeps none.
func (f *lateClaims) requireUnowned() {
	f.t.Helper()
	requireKept(f.t, f.store, f.group)

	listed, err := f.store.ListOwnership(harness.Context(f.t), f.group)
	require.NoError(f.t, err)
	require.Empty(f.t, listed)
}
