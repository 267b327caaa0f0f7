package balancer

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/groups"
)

// A member that restarts with the same owner ID within its grace gets its partitions back, without a rebalance.
func TestGrace_ReservesPartitionsForRestart(t *testing.T) {
	runOnSharedEtcd(t, 4, func(t *testing.T, f *fleet) {
		const grace = 15 * time.Second
		f.ttl = 10 * time.Second // Events repeat if a lease is renewed late.
		events := newLedger(t)
		a := f.start("a", events.handler("a"), graceOf(grace))
		f.start("b", events.handler("b"), graceOf(grace))
		before := f.awaitBalanced(2)
		events.awaitAll(f.ids)

		// One member leaves, and its partitions stay unowned.
		a.leave()
		require.NoError(t, a.err)
		left := time.Now()
		require.Equal(t, 2, owners(f.awaitOwned("a", 0))["b"])

		// It returns, and gets the same partitions.
		f.start("a", events.handler("a"), graceOf(grace))
		after := f.awaitBalanced(2)
		f.requireWithin(left, grace)
		require.Equal(t, sortedPartitionsOf(before, "a"), sortedPartitionsOf(after, "a"))

		// The other member has not even had to claim its own again.
		for _, id := range sortedPartitionsOf(before, "b") {
			require.Equal(t, before.Ownerships.Get(id), after.Ownerships.Get(id))
		}

		events.awaitAll(f.ids)
		events.requireOnce()
	})
}

// The partitions of a member that does not return go to other members, but not before its grace is over.
func TestGrace_EndsIfMemberDoesNotReturn(t *testing.T) {
	runOnSharedEtcd(t, 4, func(t *testing.T, f *fleet) {
		const grace = 3 * time.Second
		f.ttl = 10 * time.Second // Events repeat if a lease is renewed late.
		events := newLedger(t)
		a := f.start("a", events.handler("a"), graceOf(grace))
		f.start("b", events.handler("b"), graceOf(grace))
		f.awaitBalanced(2)
		events.awaitAll(f.ids)

		// One member leaves for good.
		left := time.Now()
		a.leave()
		f.awaitOwned("b", 4)
		require.GreaterOrEqual(t, time.Since(left), grace)
		f.requireWithin(left, grace+f.ttl/3)

		// The other member continues where it has stopped.
		events.awaitAll(f.ids)
		events.requireOnce()
	})
}

// A member that returns within its grace finds the grace record of its former process. It must still get a grace of its
// own, or the next restart would cause a rebalance.
func TestGrace_AppliesAgainAfterRestart(t *testing.T) {
	runOnSharedEtcd(t, 4, func(t *testing.T, f *fleet) {
		const grace = 3 * time.Second
		f.ttl = 10 * time.Second // Events repeat if a lease is renewed late.
		events := newLedger(t)
		first := f.start("a", events.handler("a"), graceOf(grace))
		f.start("b", events.handler("b"), graceOf(grace))
		f.awaitBalanced(2)

		// One member restarts.
		first.leave()
		f.awaitOwned("a", 0)
		second := f.start("a", events.handler("a"), graceOf(grace))
		f.awaitBalanced(2)
		events.awaitAll(f.ids)

		// It leaves again, and its partitions are reserved for a whole grace.
		second.leave()
		left := time.Now()
		f.awaitOwned("b", 4)
		require.GreaterOrEqual(t, time.Since(left), grace)
		f.requireWithin(left, f.ttl+grace+2*time.Second)

		events.awaitAll(f.ids)
		events.requireOnce()
	})
}

// Partitions that a member releases before it leaves are not reserved by its grace, no matter how quickly it releases
// them.
func TestGrace_DoesNotReserveReleasedPartitions(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		a := f.start("a", idleHandler, graceOf(time.Hour))
		f.awaitBalanced(1)
		f.start("b", idleHandler)
		f.start("c", idleHandler)
		partition := sortedPartitionsOf(f.awaitBalanced(3), "a")[0]

		// The member with the grace hands a partition over, and then leaves.
		f.pinTo("b", partition)
		f.awaitPartitionOwner(partition, "b")
		f.await("the partition is no longer assigned to a", func(s *groups.Snapshot) bool {
			return !slices.Contains(s.Assignments["a"].Partitions, partition)
		})
		a.leave()
		require.NoError(t, a.err)

		// The partition can move again, long before the grace is over.
		f.pinTo("c", partition)
		f.awaitPartitionOwner(partition, "c")
	})
}

// A member that leaves with a grace deletes its record before it drains. A process that takes over its owner ID must
// still wait for its partitions, or two handlers would run and the last mark would be lost.
func TestGrace_ReplacementWaitsForDrain(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const grace = 20 * time.Second
		f.ttl = longTTL

		// The first process needs two seconds to finish event 7.
		var isWorking atomic.Bool
		began := make(chan struct{})
		first := f.start("a", func(ctx context.Context, p *Partition) error {
			isWorking.Store(true)
			defer isWorking.Store(false)
			close(began)

			<-ctx.Done()
			select {
			case <-p.Owned().Done():
			case <-time.After(2 * time.Second):
			}

			p.Mark(tenure.At(7))
			return nil
		}, graceOf(grace))
		<-began

		// It starts to leave, which frees its owner ID.
		first.end()
		f.awaitMembers(0)

		// The handler of its replacement starts only after the drain, from the last mark.
		resumed := make(chan tenure.Position, 10)
		f.start("a", func(ctx context.Context, p *Partition) error {
			assert.False(t, isWorking.Load(), "the first handler is still running")
			resumed <- p.Position()
			return idleHandler(ctx, p)
		}, graceOf(grace))
		require.Equal(t, tenure.At(7), <-resumed)

		<-first.done
		require.NoError(t, first.err)
	})
}

// An outage while a member joins can outlast the lease that etcd has just granted for its grace. The member then asks
// for another one.
func TestGrace_LeaseExpiresWhileJoining(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		// The lease is gone just before the first put of the grace record arrives.
		var wasRevoked atomic.Bool
		client := f.connect(beforeEachRequest(func(request any) error {
			put := findPut(request, f.key("grace", "a"))
			if put != nil && !wasRevoked.Swap(true) {
				_, err := f.client.Revoke(soon(t), clientv3.LeaseID(put.Lease))
				assert.NoError(t, err)
			}
			return nil
		}))
		f.makeWith(client, "a", Fixed(f.ids...), idleHandler, graceOf(5*time.Second)).run()

		// The member joins anyway, and has its grace.
		f.awaitBalanced(1)
		f.await("the member has a grace", func(s *groups.Snapshot) bool { return s.Graces["a"] })
		require.True(t, wasRevoked.Load())
	})
}

// The grace record belongs to the process that has the owner ID now. A former one must not replace or delete it.
func TestGrace_IsNotChangedByReplacedMember(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.

	runReal(t, 4, func(t *testing.T, f *fleet) {
		const grace = 2 * time.Second
		proxy := faultproxy.New(t, etcdtest.Shared()[0])
		first := f.makeWith(via(t, proxy), "a", Fixed(f.ids...), idleHandler, graceOf(grace))
		first.run()
		f.awaitBalanced(1)

		// The member is disconnected until both its leases have expired.
		proxy.Silence()
		f.await("the leases have expired", func(s *groups.Snapshot) bool {
			return len(s.Members)+s.Ownerships.Len()+len(s.Graces) == 0
		})

		// Another process takes over its owner ID.
		f.start("a", idleHandler, graceOf(grace))
		f.awaitBalanced(1)
		before := f.existingRecord("grace", "a")

		// The first one reconnects, and ends because it was replaced.
		proxy.Heal(faultproxy.DropHeld)
		<-first.done
		require.Error(t, first.err)
		require.Equal(t, before.Lease, f.existingRecord("grace", "a").Lease)
	})
}

// A renewal of the grace's lease that gets no response does not end the renewals.
func TestGrace_SurvivesUnresponsiveEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.

	runReal(t, 4, func(t *testing.T, f *fleet) {
		const graceSeconds = 18
		proxy := faultproxy.New(t, etcdtest.Shared()[0])
		f.makeWith(via(t, proxy), "a", Fixed(f.ids...), idleHandler, graceOf(graceSeconds*time.Second)).run()
		f.awaitBalanced(1)

		// etcd does not respond for longer than the member's lease lasts, but not for as long as the grace's does.
		proxy.Silence()
		f.awaitMembers(0)
		<-time.After(4 * time.Second)
		proxy.Heal(faultproxy.DropHeld)

		// The record stays, and its lease covers a whole grace again.
		f.pollUntil("the lease of the grace is renewed", func() bool {
			lease, err := f.client.TimeToLive(soon(t), clientv3.LeaseID(f.existingRecord("grace", "a").Lease))
			require.NoError(t, err)
			return lease.TTL >= graceSeconds
		})
	})
}

func graceOf(grace time.Duration) func(*Options) {
	return func(o *Options) { o.Grace = grace }
}

// findPut returns the put of a key if the request is a transaction that has one, and otherwise nil.
func findPut(request any, key string) *pb.PutRequest {
	txn, _ := request.(*pb.TxnRequest)
	for _, op := range txn.GetSuccess() {
		if put := op.GetRequestPut(); string(put.GetKey()) == key {
			return put
		}
	}

	return nil
}

const graceOfA = 20 * time.Second

// requireGraceOfA waits until the lease of member a has ended, and checks that b takes over a grace later.
func (f *fleet) requireGraceOfA(t *testing.T) {
	t.Helper()

	f.awaitOwned("a", 0)
	ended := time.Now()
	f.awaitOwned("b", len(f.ids))

	// The grace's lease may have missed the last renewal, and etcd looks for expired leases only every 500 ms.
	tolerance := f.ttl/3 + 500*time.Millisecond
	require.InDelta(t, graceOfA.Seconds(), time.Since(ended).Seconds(), tolerance.Seconds())
}

func TestGrace_BeginsWhenLeaseOfHungMemberExpires(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		f.start("b", idleHandler)
		f.awaitBalanced(1)

		onEvent := newStuckOnEvent(t, EventClaimed)
		defer onEvent.unblock()
		f.start("a", idleHandler, graceOf(graceOfA), onEvent.install, withoutLog)
		<-onEvent.calls
		<-time.After(time.Second)

		f.requireGraceOfA(t)
	})
}

func TestGrace_BeginsAfterDrain(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		a := f.start("a", func(ctx context.Context, _ *Partition) error {
			<-ctx.Done()
			<-time.After(24 * time.Second)
			return nil
		}, graceOf(graceOfA), func(o *Options) { o.DrainTimeout = time.Minute })
		f.start("b", idleHandler)
		f.awaitBalanced(2)
		<-time.After(time.Second)

		a.leave()
		f.requireGraceOfA(t)
	})
}

func TestGrace_BeginsWhenLeaseOfDeadMemberExpires(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		_, link := f.startOnOwnLink(idleHandler, graceOf(graceOfA), withoutLog)
		f.start("b", idleHandler)
		<-time.After(time.Minute)

		link.Refuse()
		f.requireGraceOfA(t)
	})
}

func TestGrace_IsBackWithNewLease(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		_, link := f.startOnOwnLink(idleHandler, graceOf(graceOfA), withoutLog)
		f.start("b", idleHandler)
		f.awaitBalanced(2)

		// The grace expires in an outage.
		link.Refuse()
		<-time.After(time.Minute)
		link.Heal()
		f.awaitOwned("a", 2)

		// The member is cut off again before the first renewal.
		link.Refuse()
		f.requireGraceOfA(t)
	})
}
