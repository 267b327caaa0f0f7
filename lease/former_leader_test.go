package lease_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/lease"
)

// A keepalive can wait at a frozen leader, for a lease that was granted after the election. When that node resumes, it
// responds with a TTL of 0 and its old Raft term. etcd 3.7.5 did so after 8 of 16 pauses.

func TestLock_OutlastsFormerLeaderThatDeniesItsLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The process starts after the election.
		etcd := etcdsim.New(t, 1)
		etcd.MoveLeader(0)
		<-time.After(2 * time.Second)

		leader := new(frozenLeader)
		client, _ := etcd.Client(leader.intercept)
		options := lease.OnGoClock(&lease.LockOptions{LeaseTTL: 10 * time.Second, Logger: zap.NewNop()})

		require.NoError(t, lease.WithLock(t.Context(), client, "/lock", func(context.Context, *lease.Lock) error {
			records, _ := etcd.List("/lock/")
			leader.denyNextKeepAlive(records[0].Lease, func() {})
			<-time.After(20 * time.Second)

			return nil
		}, options))
	})
}

func TestHoldover_OutlastsFormerLeaderThatDeniesItsLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := etcdsim.New(t, 1)
		leader := new(frozenLeader)
		annsClient, annsLink := etcd.Client(leader.intercept)
		bobsClient, _ := etcd.Client()

		// Ann owns the only partition.
		var handlers atomic.Int32
		startExclusiveMember(t, annsClient, "ann", &handlers)
		startExclusiveMember(t, bobsClient, "bob", &handlers)
		annsLease := etcd.LeaseOf("/tenure/v1/local/orders/billing/member/ann")

		// The leader freezes, and Ann puts a holdover.
		former := etcd.MoveLeader(0)
		<-time.After(12 * time.Second)

		// It resumes, revokes her first lease, and denies the second.
		leader.denyNextKeepAlive(holdoverOf(t, etcd, "ann"), func() {
			former.Resume(func(id int64) bool { return id == annsLease })
		})

		// Ann is cut off before her next regular renewal. Bob's handler must not start before hers has stopped.
		<-time.After(2 * time.Second)
		annsLink.Cut(etcdsim.ToServer)
		defer annsLink.Heal()

		<-time.After(20 * time.Second)
		require.EqualValues(t, 1, handlers.Load())
	})
}

// startExclusiveMember starts a member whose handler fails the test if another is running, and lets it settle.
func startExclusiveMember(t *testing.T, client *clientv3.Client, ownerID string, handlers *atomic.Int32) {
	t.Helper()

	handle := func(ctx context.Context, _ *balancer.Partition) error {
		assert.EqualValues(t, 1, handlers.Add(1), "handlers when that of %s starts", ownerID)
		defer handlers.Add(-1)

		<-ctx.Done()
		return nil
	}

	member, err := balancer.New(client, tenure.NewGroup("orders", "billing"), balancer.Fixed("0"), handle,
		&balancer.Options{
			OwnerID: ownerID, LeaseTTL: 10 * time.Second, Logger: zap.NewNop(),
			Driver: &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
		})
	require.NoError(t, err)

	var running sync.WaitGroup
	running.Go(func() { _ = member.Run(t.Context()) })
	t.Cleanup(running.Wait)

	<-time.After(5 * time.Second)
}

// holdoverOf returns the lease of a member's holdover. Its anchor has a name without a dot.
func holdoverOf(t *testing.T, etcd *etcdsim.Etcd, ownerID string) int64 {
	t.Helper()

	records, _ := etcd.List("/tenure/v1/local/orders/billing/holdover/")
	for _, kv := range records {
		if strings.Contains(string(kv.Key), ".") && strings.Contains(string(kv.Value), ownerID) {
			return kv.Lease
		}
	}

	require.Fail(t, "there is no holdover", ownerID)
	return 0
}

// frozenLeader takes one keepalive of a client away from the simulated etcd.
type frozenLeader struct {
	lease  atomic.Int64 // whose next keepalive it takes, or 0
	resume func()
}

// denyNextKeepAlive holds the lease's next keepalive for a moment, calls resume, and returns once it has responded.
func (l *frozenLeader) denyNextKeepAlive(id int64, resume func()) {
	resumed := make(chan struct{})
	l.resume = func() {
		resume()
		close(resumed)
	}

	l.lease.Store(id)
	<-resumed
}

func (l *frozenLeader) intercept(config *clientv3.Config) {
	config.DialOptions = append(config.DialOptions, grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, options...)
		return &streamToFrozenLeader{ClientStream: stream, leader: l}, err
	}))
}

type streamToFrozenLeader struct {
	grpc.ClientStream

	leader *frozenLeader
	held   atomic.Int64 // the lease whose keepalive has no response yet, or 0
}

func (s *streamToFrozenLeader) SendMsg(message any) error {
	request, _ := message.(*pb.LeaseKeepAliveRequest)
	if id := request.GetID(); id != 0 && s.leader.lease.CompareAndSwap(id, 0) {
		s.held.Store(id)
		return nil
	}

	return s.ClientStream.SendMsg(message)
}

func (s *streamToFrozenLeader) RecvMsg(message any) error {
	response, isKeepAlive := message.(*pb.LeaseKeepAliveResponse)
	id := s.held.Swap(0)
	if !isKeepAlive || id == 0 {
		return s.ClientStream.RecvMsg(message)
	}

	// That is too short for a copy to be sent.
	<-time.After(200 * time.Millisecond)
	s.leader.resume()

	// The simulated etcd starts in Raft term 2.
	response.ID = id
	response.Header = &pb.ResponseHeader{ClusterId: 1, MemberId: 2, RaftTerm: 2}

	return nil
}
