package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/leaserpc"
)

// After an outage, the dependent's keys may still be on the old lease. Revoking it first would delete them, and
// publishing the new term first would let callers work while their keys are on a lease that is not renewed.
func TestReclaim_PrecedesNewTermAndOldLeaseRevocation(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		reclaims := attachReclaimer(t, keeper)
		lost := etcd.loseTermInOutage(t, keeper)
		waiter := startWaitingForTerm(keeper)

		requireOnlyRenewals := func(reclaiming *Term) {
			t.Helper()

			elapse(2 * fakeTTL)
			require.Empty(t, waiter, "the new term was published")
			require.True(t, etcd.hasLease(lost), "the old lease was revoked")
			require.NoError(t, reclaiming.Err(), "the new lease was not renewed")
		}

		// The first attempt to reclaim takes two TTLs, and fails. The retry takes as long.
		first := await(t, reclaims)
		requireOnlyRenewals(first.term)
		first.finish(errUnknown)

		second := await(t, reclaims)
		require.ErrorIs(t, second.cause, tenure.ErrUnreachable)
		requireOnlyRenewals(second.term)

		// When it succeeds, callers get the term that the keys were moved to, and the old lease is revoked.
		second.finish(nil)
		published := await(t, waiter)
		require.NoError(t, published.err)
		require.Same(t, second.term, published.term)
		require.NotEqual(t, lost.ID(), published.term.ID())

		synctest.Wait()
		require.False(t, etcd.hasLease(lost))

		// All along, the reads that confirm renewals have polled the dependent's keys.
		require.Equal(t, etcd.count(readRequest), etcd.readsOf(dependentKey))
	})
}

// Keys cannot be moved to a lease that is gone. If the new term ends during Reclaim, the call is canceled, and repeated
// with the next term.
func TestReclaim_EndsWithTermAndRestartsWithNext(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		reclaims := attachReclaimer(t, keeper)
		lost := etcd.loseTermInOutage(t, keeper)

		// The second lease is revoked while the dependent moves its keys there.
		interrupted := await(t, reclaims)
		require.Equal(t, clientv3.LeaseID(2), interrupted.term.ID())
		etcd.deleteLease(interrupted.term)
		require.ErrorIs(t, await(t, interrupted.canceled), tenure.ErrLeaseGone)

		// It moves them to the third lease instead.
		repeated := await(t, reclaims)
		repeated.finish(nil)
		require.Same(t, repeated.term, awaitTerm(t, keeper))
		require.NotEqual(t, lost.ID(), repeated.term.ID())
		require.Empty(t, reclaims)

		// The keeper revokes the first lease. It knows that the second one is gone.
		synctest.Wait()
		require.False(t, etcd.hasLease(lost))
		require.False(t, etcd.wasAskedToRevoke(interrupted.term))
	})
}

// Without a dependent, there are no keys to move, so the old lease is revoked as soon as there is a new one.
func TestReclaim_IsSkippedWithoutDependent(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		lost := etcd.loseTermInOutage(t, keeper)

		next := awaitTerm(t, keeper)
		synctest.Wait()

		require.False(t, etcd.hasLease(lost))
		require.True(t, etcd.hasLease(next))
	})
}

// If the cluster changes during an outage, only the next grant reveals that. The dependent has to know, because the
// revisions that it remembers are no longer valid.
func TestReclaim_CauseIncludesClusterChangeDuringOutage(t *testing.T) {
	for name, changeCluster := range map[string]func(*fakeEtcd){
		"another cluster": (*fakeEtcd).replaceCluster,
		"an older state":  (*fakeEtcd).restoreOlderSnapshot,
	} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				keeper := etcd.startKeeper(t)
				reclaims := attachReclaimer(t, keeper)
				lost := awaitTerm(t, keeper)

				// The term ends as unreachable, before the cluster changes.
				etcd.silence()
				awaitEnd(t, lost, tenure.ErrUnreachable)
				changeCluster(etcd)
				etcd.heal()

				// The dependent learns of both.
				reclaim := await(t, reclaims)
				require.ErrorIs(t, reclaim.cause, ErrClusterChanged)
				require.ErrorIs(t, reclaim.cause, tenure.ErrUnreachable)
				reclaim.finish(nil)

				// From now on, the keeper follows the new cluster.
				next := awaitTerm(t, keeper)
				elapse(time.Minute)
				require.NoError(t, next.Err())
			})
		})
	}
}

// A cluster change remains the cause until the dependent has reclaimed, even if the first lease in the new cluster is
// lost before that.
func TestReclaim_CauseStaysClusterChangeUntilSuccess(t *testing.T) {
	t.Parallel()

	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		reclaims := attachReclaimer(t, keeper)
		term := awaitTerm(t, keeper)

		// etcd is restored during an outage.
		etcd.silence()
		awaitEnd(t, term, tenure.ErrUnreachable)
		etcd.restoreOlderSnapshot()
		etcd.heal()

		// A second outage interrupts the dependent.
		interrupted := await(t, reclaims)
		require.ErrorIs(t, interrupted.cause, ErrClusterChanged)
		etcd.silence()
		require.ErrorIs(t, await(t, interrupted.canceled), tenure.ErrUnreachable)
		etcd.heal()

		// It is told of the restore again, and this time it succeeds.
		repeated := await(t, reclaims)
		require.ErrorIs(t, repeated.cause, ErrClusterChanged)
		repeated.finish(nil)
		elapse(time.Minute)
		require.Empty(t, reclaims)

		// A third outage is only an outage.
		etcd.loseTermInOutage(t, keeper)
		later := await(t, reclaims)
		require.NotErrorIs(t, later.cause, ErrClusterChanged)
		later.finish(nil)
		awaitTerm(t, keeper)
	})
}

// termResult is what a call of [Keeper.Term] has returned.
type termResult struct {
	term *Term
	err  error
}

// startWaitingForTerm calls Term in the background. The channel is empty until that call returns.
func startWaitingForTerm(keeper *Keeper) <-chan termResult {
	result := make(chan termResult, 1)
	go func() {
		term, err := keeper.Term(context.Background())
		result <- termResult{term: term, err: err}
	}()

	return result
}

// A busy etcd also applies the copies that time out.
func TestReclaim_RevokesOldLeaseOnceOnSlowEtcd(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		reclaims := attachReclaimer(t, keeper)
		lost := etcd.loseTermInOutage(t, keeper)
		reclaim := await(t, reclaims)

		// Each request takes longer than the shortest timeout, and so does the reclaim.
		const latency = leaserpc.MinAttemptTimeout * 3 / 2
		etcd.delayMessages(latency / 2)
		elapse(latency)
		reclaim.finish(nil)

		elapse(fakeTTL)
		etcd.heal()
		require.False(t, etcd.hasLease(lost))
		require.Equal(t, 1, etcd.count(revokeRequest))
	})
}
