package lease

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
)

// An idle keeper costs etcd two requests every third of the TTL: a renewal, and the read that confirms it.
func TestRenewal_OnceWithOneReadPerThirdOfTTL(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.delayMessages(time.Millisecond)
		term := awaitTerm(t, etcd.startKeeper(t))

		// Renewals are aligned to multiples of 100 ms, so none is in flight at the end.
		elapse(time.Hour + 50*time.Millisecond)
		require.NoError(t, term.Err())

		const want = 3600 * 3 / 10
		require.InDelta(t, want, etcd.count(keepAliveRequest), want/50)
		require.InDelta(t, etcd.count(keepAliveRequest), etcd.count(readRequest), 1)
		require.Equal(t, etcd.count(readRequest), etcd.readsOf(defaultReadKey))

		// Nothing was hedged or replaced.
		require.Equal(t, 1, etcd.maxConcurrentRenewals())
		require.Equal(t, 1, etcd.count(grantRequest))
	})
}

// Keepers that started at different times align their renewals, so that one wake-up of etcd serves many.
func TestRenewal_IsAlignedAcrossKeepers(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		const keepers = 50
		for range keepers {
			awaitTerm(t, etcd.startKeeper(t))
			elapse(67 * time.Millisecond)
		}

		// In the following minute, each of them renews about 18 times.
		etcd.takeRenewals()
		elapse(time.Minute)
		renewals := etcd.takeRenewals()
		require.InDelta(t, keepers*18, len(renewals), keepers)

		// etcd wakes up at most every 100 ms.
		renewalsAt := make(map[time.Time]int)
		for _, moment := range renewals {
			renewalsAt[moment]++
		}

		require.LessOrEqual(t, len(renewalsAt), 601)

		// The load is still spread.
		for _, count := range renewalsAt {
			require.Less(t, count, keepers/2)
		}
	})
}

// A former leader may respond to a renewal. So a renewal counts only if the Raft term is the same before it, in its
// response, and in the read that follows it.
func TestRenewal_CountsOnlyIfLeaderIsUnchanged(t *testing.T) {
	for name, test := range map[string]struct {
		before, renewal, read uint64
		want                  error
	}{
		"same leader":                     {before: 5, renewal: 5, read: 5, want: nil},
		"former leader has renewed":       {before: 5, renewal: 5, read: 6, want: errLeaderMoved},
		"new leader since the last read":  {before: 5, renewal: 6, read: 6, want: errLeaderMoved},
		"new leader since the renewal":    {before: 6, renewal: 6, read: 7, want: errLeaderMoved},
		"lagging etcd node has forwarded": {before: 6, renewal: 5, read: 6, want: errLeaderMoved},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				// The keeper learns the first Raft term from its grant.
				etcd.header.RaftTerm = test.before
				keeper := etcd.startKeeper(t)
				require.Equal(t, test.before, knownRaftTerm(keeper))

				raftTerms := map[requestKind]uint64{keepAliveRequest: test.renewal, readRequest: test.read}
				etcd.onRequest(func(kind requestKind, header *pb.ResponseHeader) error {
					header.RaftTerm = raftTerms[kind]
					return nil
				})

				_, err := keeper.renewOnce(t.Context(), awaitTerm(t, keeper), etcd.now(), test.before)
				require.ErrorIs(t, err, test.want)

				// The next renewal is compared with the read, even if this one did not count.
				require.Equal(t, test.read, knownRaftTerm(keeper))
			})
		})
	}
}

// A proxy may respond to a renewal that never reached etcd: with the lease's remaining TTL or, if the client has
// detected the proxy, with etcd's response to an earlier renewal.
func TestRenewal_StaleProxyResponseExtendsNothing(t *testing.T) {
	for name, viaProxy := range map[string]bool{"remaining TTL": false, "earlier response": true} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				etcd.viaProxy = viaProxy
				keeper := etcd.startKeeper(t)
				term := awaitTerm(t, keeper)
				elapse(time.Minute)
				require.NoError(t, term.Err())

				// Although each renewal gets a response, the term ends a margin before the lease expires.
				etcd.stopForwardingRenewals()
				expiry := etcd.leaseExpiry(term)
				awaitEnd(t, term, tenure.ErrUnreachable)
				require.LessOrEqual(t, time.Now(), expiry.Add(-fakeMargin))

				// The keeper recovers with the proxy.
				etcd.heal()
				awaitTerm(t, keeper)
			})
		})
	}
}

// Behind a proxy, any etcd node may report the remaining TTL. It sets the Raft term after it has asked the leader, so
// its first response in a Raft term may carry a former leader's TTL.
func TestRenewal_IsRepeatedIfNodeMayNotKnowLeader(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.viaProxy = true
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		requireRenewalCounts := func() {
			t.Helper()

			sent := etcd.now()
			renewed, err := keeper.renewOnce(t.Context(), term, sent, knownRaftTerm(keeper))
			require.NoError(t, err)
			require.Equal(t, sent, renewed)
		}

		// An etcd node that has never responded before is asked twice.
		etcd.changeHeaders(timeToLiveRequest, func(header *pb.ResponseHeader) { header.MemberId = 7 })
		requireRenewalCounts()
		require.Equal(t, 2, etcd.count(timeToLiveRequest))

		// For the next renewal, once is enough.
		requireRenewalCounts()
		require.Equal(t, 3, etcd.count(timeToLiveRequest))
	})
}

// Behind a proxy, a former leader with a stalled disk may report the remaining TTL. etcd 3.5 to 3.7 then report older
// leases as overdue, and do not know newer ones.
func TestRenewal_IgnoresTTLFromFormerLeader(t *testing.T) {
	for name, stale := range map[string]*pb.LeaseTimeToLiveResponse{
		"lease is older than the stall": {TTL: -3, GrantedTTL: 10},
		"lease is newer than the stall": {TTL: -1},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
				etcd.viaProxy = true
				term := awaitTerm(t, etcd.startKeeper(t))

				etcd.update(func() { etcd.staleTTLs = append(etcd.staleTTLs, stale) })
				elapse(time.Minute)
				require.NoError(t, term.Err())

				// The current leader is believed, at the next renewal.
				etcd.deleteLease(term)
				elapse(fakeTTL / 2)
				require.ErrorIs(t, term.Err(), tenure.ErrLeaseGone)
			})
		})
	}
}

// The first renewal after an election does not count. The keeper repeats it immediately, and only once.
func TestRenewal_IsRepeatedOnceForNewLeader(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		firstExpiry := trustedUntil(term)

		etcd.electLeader()
		for !trustedUntil(term).After(firstExpiry) {
			require.NoError(t, term.Err())
			elapse(time.Millisecond)
		}

		// It took two renewals to extend trust. The first was the regular one, and the second was sent just now.
		require.Equal(t, 2, etcd.count(keepAliveRequest))
		require.LessOrEqual(t, time.Until(firstExpiry), fakeTrust*2/3)
		require.Greater(t, term.Remaining(), fakeTrust-2*time.Millisecond)

		// Afterwards, the keeper is back on its schedule.
		elapse(time.Minute)
		require.InDelta(t, 1+60*3/10, etcd.count(keepAliveRequest), 4)
	})
}

// Renewals that have waited for an election are all discarded together. If each of them added to the backoff, the retry
// would be late just when little trust is left.
func TestRenewal_IsRepeatedImmediatelyAfterElection(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		const ttl = time.Minute

		etcd.ttl = ttl
		term := awaitTerm(t, etcd.startKeeper(t))

		// The election takes most of the TTL, and hedged renewals pile up.
		elected := time.Now().Add(ttl * 3 / 4)
		etcd.holdMessagesUntil(elected)
		etcd.electLeader()

		// Soon after it, the lease is trusted for nearly a whole TTL again.
		elapse(time.Until(elected) + ttl/minRenewDivisor/2)
		require.Greater(t, etcd.maxConcurrentRenewals(), 3)
		require.Greater(t, term.Remaining(), ttl*4/5)
	})
}

// After a restart, etcd is in a new Raft term, and the backoff has grown. The first renewal that gets through does not
// count, so the next one must not wait.
func TestRenewal_SkipsBackoffAfterRestart(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))

		// etcd is back just in time for one retry, because the longest backoff is a second.
		restarted := trustedUntil(term).Add(-time.Second - time.Millisecond)
		etcd.failRequestsUntil(restarted, tenure.ErrUnreachable)
		etcd.electLeader()

		elapse(time.Minute)
		require.NoError(t, term.Err())

		renewals := etcd.takeRenewals()
		require.Equal(t, renewals[0], renewals[1])
	})
}

// A failed renewal does not end the term. It is retried, without flooding etcd.
func TestRenewal_RetriesFailuresWithBackoff(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		elapse(time.Minute)

		// An outage of 4 s is longer than the interval between renewals, and shorter than the trust that is left.
		before := etcd.count(keepAliveRequest)
		etcd.failRequests(rpctypes.ErrNoLeader)
		elapse(4 * time.Second)
		require.NoError(t, term.Err())

		attempts := etcd.count(keepAliveRequest) - before
		require.Greater(t, attempts, 1)
		require.Less(t, attempts, 25)

		// Within the longest backoff after the outage, the lease is renewed.
		etcd.heal()
		elapse(time.Second + time.Millisecond)
		require.Greater(t, term.Remaining(), 7*time.Second)
	})
}

// The response to a renewal is not linearizable. An old revision in it shows a lagging etcd node, not a restore.
func TestRenewal_ToleratesLaggingRevision(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))

		etcd.changeHeaders(keepAliveRequest, func(header *pb.ResponseHeader) { header.Revision = 2 })
		elapse(time.Minute)

		require.NoError(t, term.Err())
	})
}

// A process that hangs loses its lease as if it had crashed, so that others can take over its work (G6).
func TestRenewal_StopsWhenProcessHangs(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		var hangs atomic.Bool
		keeper := etcd.startKeeper(t)
		keeper.SetLivenessCheck(func() bool { return !hangs.Load() })

		// While the process works, the check changes nothing.
		term := awaitTerm(t, keeper)
		elapse(time.Hour)
		require.NoError(t, term.Err())

		// It hangs. The lease expires, and is not replaced.
		hangs.Store(true)
		awaitEnd(t, term, tenure.ErrUnreachable)
		elapse(time.Minute)
		require.False(t, etcd.hasLease(term))
		require.Error(t, keeper.Err())

		// It recovers, and gets a new lease.
		hangs.Store(false)
		require.NotEqual(t, term.ID(), awaitTerm(t, keeper).ID())
	})
}

// knownRaftTerm returns the Raft term of the latest linearizable response that the keeper has received.
func knownRaftTerm(keeper *Keeper) uint64 {
	_, raftTerm := keeper.cluster.latest()
	return raftTerm
}
