package lease

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// While etcd is healthy, one term and its keys last for as long as the keeper does.
func TestTerm_OutlivesTTLUntilCloseRevokes(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	const ttl = 4 * time.Second

	client := etcdtest.Start(t).Client(t)
	keeper := startKeeper(t, client, ttl)
	term := awaitTerm(t, keeper)
	putKey(t, client, term)

	// Without renewals, the lease would have expired by now.
	requireRenewedFor(t, term, 2*ttl)
	require.Positive(t, term.Remaining())
	require.True(t, keyExists(t, client))

	// Close deletes the key and ends the term. No other term follows.
	require.NoError(t, keeper.Close(testContext(t)))
	require.False(t, keyExists(t, client))
	require.ErrorIs(t, term.Err(), ErrKeeperClosed)
	require.LessOrEqual(t, term.Remaining(), time.Duration(0))

	_, err := keeper.Term(testContext(t))
	require.ErrorIs(t, err, ErrKeeperClosed)
}

// etcd stores its leases, so a restart that is shorter than the trust window costs nothing.
func TestTerm_SurvivesEtcdRestart(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	term := awaitTerm(t, startKeeper(t, client, 10*time.Second))
	putKey(t, client, term)

	cluster.Node(0).Restart()

	awaitRenewal(t, term)
	require.True(t, keyExists(t, client))
}

// The next renewal reveals that another client has revoked the lease.
func TestTerm_EndsWhenLeaseIsRevoked(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	keeper := startKeeper(t, client, 10*time.Second)
	term := awaitTerm(t, keeper)

	revokeLease(t, client, term)
	awaitEnd(t, term, tenure.ErrLeaseGone)

	// The keeper replaces the lease, which does not revive the old term.
	require.NotEqual(t, term.ID(), awaitTerm(t, keeper).ID())
	require.ErrorIs(t, term.Err(), tenure.ErrLeaseGone)
}

// Another cluster does not know the lease either, but the term reports more than that: all revisions are invalid.
func TestTerm_EndsWhenClusterIDChanges(t *testing.T) {
	t.Parallel()

	first := etcdtest.Start(t)
	second := etcdtest.Start(t)
	proxy := faultproxy.New(t, first.Node(0).Address())
	keeper := startKeeper(t, etcdtest.NewClient(t, []string{proxy.Addr()}), 15*time.Second)
	term := awaitTerm(t, keeper)

	// The endpoint now leads to the second cluster.
	proxy.SetTarget(second.Node(0).Address())
	proxy.Reset()
	awaitEnd(t, term, ErrClusterChanged)

	// The next lease is valid there.
	putKey(t, second.Client(t), awaitTerm(t, keeper))
}

// Without responses, a term ends exactly when its trust expires, which is a margin before its lease does.
func TestTerm_EndsWithTrustIfEtcdIsSilent(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		elapse(time.Minute)

		etcd.silence()
		expiry := trustedUntil(term)
		awaitEnd(t, term, tenure.ErrUnreachable)

		require.Equal(t, expiry, time.Now())
		require.LessOrEqual(t, term.Remaining(), time.Duration(0))
		require.True(t, etcd.hasLease(term))
	})
}

// After a suspend, the caller may run before any timer has fired. Err must not depend on one.
func TestTerm_ChecksClockOnEachUse(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		// A suspend leaves a second of trust.
		etcd.suspendMachine(fakeTrust - time.Second)
		require.NoError(t, term.Err())

		// Another one uses it up.
		etcd.suspendMachine(time.Second)
		require.ErrorIs(t, term.Err(), tenure.ErrUnreachable)
		require.LessOrEqual(t, term.Remaining(), time.Duration(0))

		// The keeper does not wait for a timer either before it replaces the lease.
		ended := time.Now()
		require.NotEqual(t, term.ID(), awaitTerm(t, keeper).ID())
		require.Equal(t, ended, time.Now())
	})
}

// A caller that only waits for Done learns of a suspend within the margin, because the keeper never sleeps for longer.
func TestTerm_EndsSoonAfterSuspend(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		elapse(100 * time.Millisecond)

		etcd.suspendMachine(time.Minute)
		resumed := time.Now()

		awaitEnd(t, term, tenure.ErrUnreachable)
		require.LessOrEqual(t, time.Since(resumed), fakeMargin)
	})
}

// Renewals that never count neither extend trust nor make the keeper retry in a tight loop.
func TestTerm_EndsIfRaftTermsNeverMatch(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		expiry := trustedUntil(term)

		// A former leader responds to all renewals.
		etcd.changeHeaders(keepAliveRequest, func(header *pb.ResponseHeader) { header.RaftTerm-- })
		awaitEnd(t, term, tenure.ErrNoLeader)

		require.Equal(t, expiry, time.Now())
		require.Less(t, etcd.count(keepAliveRequest), 30)
	})
}

// If a response shows that the lease is gone, or that the cluster has changed, the remaining trust is void.
func TestTerm_EndsImmediatelyOnFatalResponse(t *testing.T) {
	anotherCluster := func(header *pb.ResponseHeader) { header.ClusterId++ }
	olderRevision := func(header *pb.ResponseHeader) { header.Revision-- }
	renewalNotFound := func(kind requestKind, _ *pb.ResponseHeader) error {
		if kind == keepAliveRequest {
			return rpctypes.ErrLeaseNotFound
		}

		return nil
	}

	for name, test := range map[string]struct {
		fault  func(*fakeEtcd, *Term)
		reason error
	}{
		"lease not found": {
			fault:  func(etcd *fakeEtcd, _ *Term) { etcd.onRequest(renewalNotFound) },
			reason: tenure.ErrLeaseGone,
		},
		"TTL of zero": { // This is how etcd reports a missing lease.
			fault:  (*fakeEtcd).deleteLease,
			reason: tenure.ErrLeaseGone,
		},
		"TTL of zero from another cluster": {
			fault: func(etcd *fakeEtcd, term *Term) {
				etcd.replaceCluster()
				etcd.deleteLease(term)
			},
			reason: ErrClusterChanged,
		},
		"renewal from another cluster": {
			fault:  func(etcd *fakeEtcd, _ *Term) { etcd.changeHeaders(keepAliveRequest, anotherCluster) },
			reason: ErrClusterChanged,
		},
		"read from another cluster": {
			fault:  func(etcd *fakeEtcd, _ *Term) { etcd.changeHeaders(readRequest, anotherCluster) },
			reason: ErrClusterChanged,
		},
		"read from an older state": {
			fault:  func(etcd *fakeEtcd, _ *Term) { etcd.changeHeaders(readRequest, olderRevision) },
			reason: ErrClusterChanged,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				keeper := etcd.startKeeper(t)
				reclaims := attachReclaimer(t, keeper)
				term := awaitTerm(t, keeper)

				// The term ends with the first renewal, after about a third of the TTL.
				began := time.Now()
				test.fault(etcd, term)
				awaitEnd(t, term, test.reason)
				require.Less(t, time.Since(began), 4*time.Second)

				// The dependent is given the same reason.
				require.ErrorIs(t, await(t, reclaims).cause, test.reason)
			})
		})
	}
}

// Any other error may pass, so the term lasts until its trust expires. It then reports that error, and its class.
func TestTerm_ExpiryReasonIsLastFailure(t *testing.T) {
	for name, test := range map[string]struct{ failure, reason error }{
		"no leader":         {failure: rpctypes.ErrNoLeader, reason: tenure.ErrNoLeader},
		"permission denied": {failure: rpctypes.ErrPermissionDenied, reason: tenure.ErrPermissionDenied},
		"overloaded":        {failure: rpctypes.ErrTooManyRequests, reason: tenure.ErrUnreachable},
		"unknown":           {failure: errUnknown, reason: tenure.ErrUnreachable},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				term := awaitTerm(t, etcd.startKeeper(t))
				expiry := trustedUntil(term)

				etcd.failRequests(test.failure)
				awaitEnd(t, term, test.reason)

				require.Equal(t, expiry, time.Now())
				require.ErrorIs(t, term.Err(), test.failure)
			})
		})
	}
}

// A discarded renewal shows that etcd has a leader again. It is not the reason for the outage before it.
func TestTerm_ExpiryReasonIsNotNewLeader(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))

		// Requests fail until 2 s before trust expires. One renewal then reveals a new leader, and all later ones are lost.
		recovered := trustedUntil(term).Add(-2 * time.Second)
		etcd.electLeader()
		etcd.onRequest(func(kind requestKind, _ *pb.ResponseHeader) error {
			if time.Now().Before(recovered) {
				return errUnknown
			}

			if kind == readRequest {
				etcd.dropped = keepAliveRequest
			}

			return nil
		})

		awaitEnd(t, term, errUnknown)
	})
}

// If a renewal takes most of the trust window, the keeper renews earlier, but does not flood the link.
func TestTerm_SurvivesSlowLink(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		// The lease is trusted for 2.7 s, and a renewal with its read takes 2 s.
		etcd.ttl = 3 * time.Second
		etcd.delayMessages(500 * time.Millisecond)
		term := awaitTerm(t, etcd.startKeeper(t))

		elapse(10 * time.Minute)
		require.NoError(t, term.Err())

		// On average, there were fewer than three renewals per second.
		require.Less(t, etcd.count(keepAliveRequest), 10*60*3)
		require.LessOrEqual(t, etcd.maxConcurrentRenewals(), maxAttempts)
	})
}

// The schedule for a fast link leaves enough trust for a renewal that suddenly takes 2 s.
func TestTerm_SurvivesLinkSlowdown(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.ttl = 5 * time.Second
		term := awaitTerm(t, etcd.startKeeper(t))
		elapse(time.Minute)

		etcd.delayMessages(500 * time.Millisecond)
		elapse(10 * time.Minute)

		require.NoError(t, term.Err())
	})
}

// If no renewal can be confirmed in time, callers get an error instead of terms that end as soon as they begin.
func TestTerm_IsNotIssuedIfLinkIsTooSlow(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		// The lease is trusted for 1.8 s, and a renewal with its read takes 2 s.
		etcd.ttl = 2 * time.Second
		etcd.delayMessages(500 * time.Millisecond)
		keeper := etcd.startKeeper(t)

		_, err := keeper.Term(contextFor(t, time.Minute))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrUnreachable)

		// The keeper tries each lease for a while. It then forgets it, because an unused lease has no keys to delete.
		require.Less(t, etcd.count(grantRequest), 20)

		keeper.mu.Lock()
		defer keeper.mu.Unlock()
		require.Less(t, len(keeper.leases), 2)
	})
}
