package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// putTestKey is an argument for [Term.UseHoldover].
func putTestKey(id clientv3.LeaseID) []clientv3.Op {
	return []clientv3.Op{clientv3.OpPut(testKey, "", clientv3.WithLease(id))}
}

// The frozen leader still gets its turn of the requests. If the grant or the put waited for it, the holdover would come
// after the revocation.
func TestHoldover_IsPutDespiteHungNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		unlucky := &unluckyClient{nodes: 3}
		client, _ := etcd.Client(unlucky.intercept)

		keeper, err := NewKeeper(t.Context(), client, &Options{TTL: 10 * time.Second, Clock: testkit.Clock()})
		require.NoError(t, err)
		defer func() { require.NoError(t, keeper.Close(context.Background())) }()

		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)
		awaitRenewal(t, term)

		// From now on, each request goes to the hung node first.
		unlucky.hung.Store(1)
		defer unlucky.hung.Store(0)
		etcd.MoveLeader(0)

		// The holdover exists before the lease expires by the former leader's clock, and stays.
		elapse(term.Remaining())
		holdover := etcd.LeaseOf(testKey)
		require.NotZero(t, holdover)

		elapse(time.Minute)
		require.NoError(t, term.Err())
		require.Equal(t, holdover, etcd.LeaseOf(testKey))
	})
}

func TestHoldover_PutDoesNotDelayTrust(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		term.UseHoldover(putTestKey)

		etcd.update(func() { etcd.dropped = writeRequest })
		etcd.electLeader()

		elapse(time.Minute)
		require.NoError(t, term.Err())
		require.Positive(t, etcd.count(writeRequest))
	})
}

// The two keepalives can go to different etcd nodes, one of which may be the frozen leader.
func TestHoldover_OutlastsTrust(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)
		etcd.electLeader()
		elapse(fakeTTL)

		// Only the holdover's keepalives are lost.
		var expiry time.Time
		second := keeper.holdoversExcept(clientv3.NoLease)[0]
		etcd.update(func() {
			expiry = etcd.expiries[second]
			etcd.beforeKeepAlive = func(ctx context.Context, id clientv3.LeaseID) error {
				if id == second {
					<-ctx.Done()
				}

				return ctx.Err()
			}
		})

		elapse(time.Until(expiry) - fakeMargin)
		require.ErrorIs(t, term.Err(), tenure.ErrUnreachable)
	})
}

// A member may spend minutes between its grant and its first claim. It need not wait for the next renewal then.
func TestHoldover_IsPutImmediatelyAfterEarlierElection(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		term := awaitTerm(t, etcd.startKeeper(t))
		etcd.electLeader()
		elapse(time.Minute)
		require.Equal(t, 1, etcd.count(grantRequest), "a keeper without a use for a holdover has one lease")

		term.UseHoldover(putTestKey)
		elapse(0)
		require.Equal(t, 1, etcd.count(writeRequest))
	})
}

func TestHoldover_IsReplacedIfRevoked(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)
		etcd.electLeader()
		elapse(fakeTTL)

		// Another client revokes the second lease.
		first := keeper.holdoversExcept(clientv3.NoLease)
		require.Len(t, first, 1)
		etcd.update(func() { delete(etcd.expiries, first[0]) })

		// One renewal notices that, and the next one replaces it.
		elapse(fakeTTL)
		second := keeper.holdoversExcept(clientv3.NoLease)
		require.Len(t, second, 1)
		require.NotEqual(t, first, second)
		require.NoError(t, term.Err())
	})
}

// A put can fail for hours. The keeper tries once for each renewal, and keeps none of the leases.
func TestHoldover_LeavesNothingIfPutIsDenied(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)

		etcd.onRequest(func(kind requestKind, _ *pb.ResponseHeader) error {
			if kind == writeRequest {
				return tenure.ErrPermissionDenied
			}

			return nil
		})
		etcd.electLeader()

		elapse(time.Minute)
		require.NoError(t, term.Err())
		require.Empty(t, keeper.holdoversExcept(clientv3.NoLease))
		require.LessOrEqual(t, etcd.count(writeRequest), etcd.count(readRequest))
	})
}

// The writes of a whole fleet would delay the renewals that it needs after an election.
func TestHoldover_WaitsUntilEtcdHasCaughtUp(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		awaitTerm(t, etcd.startKeeper(t)).UseHoldover(putTestKey)
		elapse(fakeTTL)

		etcd.update(func() { etcd.backlog = 500 * time.Millisecond })
		etcd.electLeader()
		elapse(fakeTTL)
		require.Zero(t, etcd.count(writeRequest))

		// The next renewal shows that the backlog is gone.
		etcd.update(func() { etcd.backlog = 0 })
		elapse(fakeTTL / 2)
		require.Equal(t, 1, etcd.count(writeRequest))
	})
}

func TestHoldover_IsPutIfEtcdNeverCatchesUp(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		awaitTerm(t, etcd.startKeeper(t)).UseHoldover(putTestKey)
		elapse(fakeTTL)

		etcd.update(func() { etcd.backlog = 500 * time.Millisecond })
		etcd.electLeader()

		elapse(2 * fakeTTL)
		require.Equal(t, 1, etcd.count(writeRequest))
	})
}

// A distant etcd is not a busy one.
func TestHoldover_DoesNotWaitOnSlowLink(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.delayMessages(200 * time.Millisecond)
		awaitTerm(t, etcd.startKeeper(t)).UseHoldover(putTestKey)
		elapse(fakeTTL)

		etcd.electLeader()
		elapse(fakeTTL * 2 / 3)
		require.Equal(t, 1, etcd.count(writeRequest))
	})
}

// If etcd's nodes are far apart, each read takes longer than a keepalive, although etcd is idle.
func TestHoldover_DoesNotWaitForDistantPeers(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.backlog = 130 * time.Millisecond
		awaitTerm(t, etcd.startKeeper(t)).UseHoldover(putTestKey)
		elapse(fakeTTL)

		// After the election, the reads go to a follower.
		etcd.update(func() { etcd.backlog *= 2 })
		etcd.electLeader()
		elapse(fakeTTL / 2)
		require.Equal(t, 1, etcd.count(writeRequest))
	})
}

// The put is applied, its response is lost, and the former leader revokes the first lease before the retry. Successors
// are waiting for this holdover.
func TestHoldover_StaysIfRetryFindsFirstLeaseGone(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		awaitTerm(t, keeper).UseHoldover(putTestKey)

		etcd.onRequest(func(kind requestKind, _ *pb.ResponseHeader) error {
			if kind == writeRequest {
				return tenure.ErrLeaseGone
			}

			return nil
		})
		etcd.electLeader()

		elapse(fakeTTL / 2)
		require.Positive(t, etcd.count(writeRequest))
		require.Zero(t, etcd.count(revokeRequest))
	})
}

// Close has little time after a signal, which is not enough for two slow revocations, one after the other.
func TestHoldover_IsRevokedConcurrentlyOnSlowEtcd(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)
		etcd.electLeader()
		elapse(fakeTTL)

		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()

		etcd.delayMessages(450 * time.Millisecond)
		require.NoError(t, keeper.Close(ctx))
		require.False(t, etcd.hasLease(term))
	})
}

// Close has little time after a signal. If a lease stayed, the successor would wait for its TTL.
func TestHoldover_IsRevokedDespiteHungNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		unlucky := &unluckyClient{nodes: 3}
		client, _ := etcd.Client(unlucky.intercept)

		keeper, err := NewKeeper(t.Context(), client, &Options{TTL: 10 * time.Second, Clock: testkit.Clock()})
		require.NoError(t, err)

		term := awaitTerm(t, keeper)
		term.UseHoldover(putTestKey)
		etcd.MoveLeader(0)
		elapse(term.TTL())
		require.NotZero(t, etcd.LeaseOf(testKey))

		// From now on, each request goes to the hung node first.
		unlucky.hung.Store(1)
		signaled, cancel := context.WithCancel(t.Context())
		cancel()

		require.NoError(t, keeper.Close(signaled))
		require.Zero(t, etcd.LeaseOf(testKey))
	})
}
