package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The dependent's last writes may need the lease, and the term must not outlive its keys. So Close has three steps, and
// takes each of them once, even if it is called concurrently.
func TestClose_StopsDependentThenEndsTermThenRevokes(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		// The dependent and etcd record what they find when Close reaches them.
		var dependentCloses int
		var termErrAtDependent, attachErrAtDependent, termErrAtRevocation error

		require.NoError(t, keeper.Attach(&fakeDependent{onClose: func(context.Context) {
			dependentCloses++
			termErrAtDependent = term.Err()
			attachErrAtDependent = keeper.Attach(&fakeDependent{})
		}}))

		etcd.onRequest(func(kind requestKind, _ *pb.ResponseHeader) error {
			if kind == revokeRequest {
				termErrAtRevocation = term.Err()
			}

			return nil
		})

		var closing errgroup.Group
		for range 3 {
			closing.Go(func() error { return keeper.Close(context.Background()) })
		}

		require.NoError(t, closing.Wait())

		// The dependent was closed while the term was still trusted, and no other could take its place.
		require.Equal(t, 1, dependentCloses)
		require.NoError(t, termErrAtDependent)
		require.ErrorIs(t, attachErrAtDependent, ErrKeeperClosed)

		// The term had ended when the lease was revoked.
		require.ErrorIs(t, termErrAtRevocation, ErrKeeperClosed)
		require.Equal(t, 1, etcd.count(revokeRequest))
		require.False(t, etcd.hasLease(term))

		_, err := keeper.Term(t.Context())
		require.ErrorIs(t, err, ErrKeeperClosed)
	})
}

// "defer keeper.Close(ctx)" deletes the keys even after a signal has canceled ctx.
func TestClose_RevokesWithCanceledContext(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	keeper, err := NewKeeper(ctx, client, nil)
	require.NoError(t, err)
	putKey(t, client, awaitTerm(t, keeper))

	cancel()
	require.NoError(t, keeper.Close(ctx))
	require.False(t, keyExists(t, client))
}

// A signal that arrives while the dependent closes does not prevent the revocation either.
func TestClose_RevokesIfContextIsCanceledMidway(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		require.NoError(t, keeper.Attach(&fakeDependent{onClose: func(context.Context) { cancel() }}))

		require.NoError(t, keeper.Close(ctx))
		require.False(t, etcd.hasLease(term))
	})
}

// If Close is deferred after work that has timed out, it still gets 2 s. It never extends a deadline in the future.
func TestClose_GetsExtraTimeOnlyWithExpiredContext(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		ctx := contextFor(t, time.Second)
		etcd.silence()

		// The first call returns at the deadline.
		began := time.Now()
		require.ErrorIs(t, keeper.Close(ctx), context.DeadlineExceeded)
		require.Equal(t, time.Second, time.Since(began))

		// The second call finds the context expired.
		began = time.Now()
		require.ErrorIs(t, keeper.Close(ctx), context.DeadlineExceeded)
		require.Equal(t, 2*time.Second, time.Since(began))

		// If etcd responds, the extra time is enough to revoke the lease.
		etcd.heal()
		require.NoError(t, keeper.Close(ctx))
		require.False(t, etcd.hasLease(term))
	})
}

// Close returns nil only if the keys are gone.
func TestClose_ReportsFailureAndCanBeRetried(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		// In an outage, Close gives up after a TTL, even without a deadline. The term has ended regardless.
		etcd.silence()
		began := time.Now()
		require.ErrorIs(t, keeper.Close(context.Background()), tenure.ErrUnreachable)
		require.LessOrEqual(t, time.Since(began), fakeTTL)
		require.ErrorIs(t, term.Err(), ErrKeeperClosed)

		// The lease outlasts the outage, and a second call revokes it.
		etcd.extendLease(term)
		etcd.heal()
		require.NoError(t, keeper.Close(context.Background()))
		require.False(t, etcd.hasLease(term))
	})
}

// The limit of one TTL applies to all of Close, not to each step.
func TestClose_DependentAndRevocationShareOneTTL(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		awaitTerm(t, keeper)

		// The dependent waits for etcd for as long as it may.
		require.NoError(t, keeper.Attach(&fakeDependent{onClose: func(ctx context.Context) { pause(ctx, time.Hour) }}))
		etcd.silence()

		began := time.Now()
		require.ErrorIs(t, keeper.Close(context.Background()), context.DeadlineExceeded)
		require.Equal(t, keeper.TTL(), time.Since(began))

		// The keeper's goroutines may outlive a Close that has run out of time.
		<-keeper.stopped
	})
}

// Close does not wait for a grant that gets no response, and wakes the callers that wait for the next term.
func TestClose_InterruptsGrant(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		// The term ends in an outage, and the request for a new lease is lost.
		etcd.silence()
		awaitEnd(t, term, tenure.ErrUnreachable)
		waiter := startWaitingForTerm(keeper)
		synctest.Wait()

		// etcd is back in time for revoking the old lease, but later grants would be lost too.
		etcd.heal()
		etcd.update(func() { etcd.dropped = grantRequest })

		began := time.Now()
		require.NoError(t, keeper.Close(context.Background()))
		require.Zero(t, time.Since(began))
		require.ErrorIs(t, await(t, waiter).err, ErrKeeperClosed)
	})
}

// During Reclaim, the dependent's keys may be on either lease, so Close revokes both.
func TestClose_InterruptsReclaim(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		reclaims := attachReclaimer(t, keeper)
		lost := etcd.loseTermInOutage(t, keeper)
		reclaim := await(t, reclaims)

		require.NoError(t, keeper.Close(context.Background()))
		require.False(t, etcd.hasLease(lost))
		require.False(t, etcd.hasLease(reclaim.term))
	})
}
