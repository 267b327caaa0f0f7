package balancer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// An etcd that is out of space accepts a release, but not the next owner's claim. So no partition moves until there is
// space again. A member can still leave, because that only deletes records.
func TestNoSpace_MovesNoPartition(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, smallQuota)
	f := newFleet(t, etcd.Endpoints(), 4)
	f.ttl = endlessTTL

	// a handles all partitions, because an operator has drained b.
	stream := newLedger(t)
	f.putControl("drain/b")
	a := f.start("a", stream.handler("a"), drainWithin(500*time.Millisecond))
	f.start("b", stream.handler("b"), drainWithin(500*time.Millisecond))
	f.awaitMembers(2)
	f.awaitOwned("a", 4)
	stream.awaitAll(f.ids)

	// etcd runs out of space, and the operator ends the drain. Well after b would have got its share, a still has all.
	etcd.FillUp(t)
	f.deleteKey("control", "drain/b")
	<-time.After(4 * a.options.RebalanceDelay)
	require.Equal(t, map[string]int{"a": 4}, owners(f.mirror.Snapshot()), "no partition is released")

	// a leaves. Its handlers cannot drain, because their checkpoints wait for space, but its partitions are released.
	a.end()
	require.ErrorIs(t, a.awaitRunResult(), ErrDrainTimeout)
	f.awaitUnowned()

	// When there is space again, b continues from the last checkpoints.
	etcd.FreeSpace(t)
	f.awaitOwned("b", 4)
	stream.awaitAll(f.ids)
	stream.requireNoneMissed()
}

// A member that leaves does not wait for a last checkpoint that etcd has no space for.
func TestNoSpace_LeaveDoesNotWaitForCheckpoint(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, smallQuota)
	f := newFleet(t, etcd.Endpoints(), 1)
	f.ttl = endlessTTL

	proceed := make(chan struct{})
	m := f.make("a", Fixed(f.ids...), markAndReturnAfter(proceed))
	m.timing.restartFirst = testTimeout
	m.run()
	f.awaitBalanced(1)

	// etcd runs out of space. The handler then returns, and its last position cannot be written.
	etcd.FillUp(t)
	close(proceed)
	m.awaitPhase(backoff, "0")

	// The member leaves, and releases the partition long before its lease would expire.
	m.end()
	f.awaitUnowned()
}

// A member keeps partitions that are no longer assigned to it while etcd is out of space, because no other member could
// claim them.
func TestNoSpace_MemberKeepsReassignedPartitions(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		client, link := f.simulated.Client()
		f.makeWith(client, "a", Fixed(f.ids...), idleHandler).run()
		f.awaitOwned("a", 4)

		// The member's assignment shrinks to one partition. Before the member sees that, etcd runs out of space.
		link.Cut(etcdsim.ToClient)
		f.put("assignment", "a", `{"partitions":["0"]}`)
		f.simulated.SetNoSpace(true)
		defer f.simulated.SetNoSpace(false)
		link.Heal()

		<-time.After(time.Minute)
		require.Equal(t, 4, owners(f.mirror.Snapshot())["a"])
	})
}

// smallQuota makes an etcd quick to fill up.
func smallQuota(config *embed.Config) { config.QuotaBackendBytes = 1 << 20 }

func TestNoSpace_GraceDoesNotDelayShutdown(t *testing.T) {
	simulate(t, 1, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		a := f.start("a", idleHandler, graceOf(20*time.Second), withoutLog)
		f.awaitBalanced(1)
		f.simulated.SetNoSpace(true)

		began := time.Now()
		a.leave()
		f.requireWithin(began, 3*time.Second)
	})
}

func TestNoSpace_GraceDoesNotDelayShutdownAfterLateRenewal(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		client, link := f.simulated.Client()
		a := f.makeWith(client, "a", Fixed(f.ids...), idleHandler, graceOf(20*time.Second))
		a.run()
		f.awaitBalanced(1)
		<-time.After(time.Second)

		// etcd is full, and a renewal is so late that the handlers are stopped.
		f.simulated.SetNoSpace(true)
		link.Cut(etcdsim.ToClient)
		a.awaitInLoop("trust ends", func(rc *reconciler) bool { return rc.trust == nil })

		// The member stops just as the renewal arrives. It does not wait for a lease that etcd cannot grant.
		link.Heal()
		began := time.Now()
		a.leave()

		require.Less(t, time.Since(began), 3*time.Second)
	})
}
