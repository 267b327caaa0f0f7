package balancer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// On a real etcd, eight members that start together share 128 partitions within a second.
func TestColdStart_TakesUnderOneSecond(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) testkit.Interval {
		return coldStart(newFleet(t, etcdtest.Shared(), 128))
	})
}

// The first plan waits for the members that start together, so that no partition has to move. This needs virtual time,
// in which a busy machine cannot delay a member for longer than the rebalance delay.
func TestColdStart_ClaimsEachPartitionOnce(t *testing.T) {
	simulate(t, 128, func(t *testing.T, f *fleet) {
		coldStart(f)
		require.Equal(t, 128, f.claims(0))
	})
}

// coldStart starts eight members together, and returns the time until they are balanced.
func coldStart(f *fleet) testkit.Interval {
	f.t.Helper()
	f.ttl = longTTL
	members := f.makeIdleMembers(8)

	began := time.Now()
	for _, m := range members {
		m.run()
	}
	f.awaitBalanced(len(members))

	return testkit.Since(began)
}

// The planner takes partitions from the existing members for one that joins. CONTRIBUTING.md quotes this test.
func TestJoin_NewMemberGetsItsShare(t *testing.T) {
	run(t, 6, func(_ *testing.T, f *fleet) {
		f.start("a", idleHandler)
		f.awaitBalanced(1)
		f.start("b", idleHandler)
		f.awaitBalanced(2)
	})
}

// A join moves no more partitions than the new member needs, and interrupts no other handler.
func TestJoin_MovesOnlyShareOfNewMember(t *testing.T) {
	run(t, 1024, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		members := f.makeIdleMembers(32)

		// 31 members share the partitions.
		for _, m := range members[:31] {
			m.run()
		}
		before := f.awaitBalanced(31)

		// One more joins.
		joined := time.Now()
		members[31].run()
		after := f.awaitBalanced(32)
		t.Logf("balanced again after %v", time.Since(joined))

		// Its share is 1024 / 32 partitions.
		moved := 0
		for id, ownership := range after.Ownerships.All() {
			if ownership.OwnerID != before.Ownerships.Get(id).OwnerID {
				moved++
			}
		}
		require.Equal(t, 32, moved)
		require.Equal(t, 32, f.claims(before.Revision), "each of them is claimed once")
	})
}

// The planner does not rebalance after each join of a rolling start, which would move partitions again and again.
func TestJoin_ManyMembersInOneSecond(t *testing.T) {
	run(t, 200, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		members := f.makeIdleMembers(50)

		// A member starts every 20 ms.
		tick := time.NewTicker(time.Second / 50)
		defer tick.Stop()
		for _, m := range members {
			<-tick.C
			m.run()
		}
		f.awaitBalanced(50)

		// Each partition was claimed, and has moved at most once after that.
		claims := make(map[string]int)
		for _, event := range f.history(0) {
			if event.owned {
				claims[event.partition]++
			}
		}
		require.Len(t, claims, len(f.ids))
		for id, n := range claims {
			require.LessOrEqual(t, n, 2, "claims of partition %s", id)
		}
	})
}

// makeIdleMembers returns members with idle handlers that do not run yet.
func (f *fleet) makeIdleMembers(n int) []*testMember {
	f.t.Helper()
	members := make([]*testMember, n)
	for i := range members {
		members[i] = f.make(memberName(i), Fixed(f.ids...), idleHandler)
	}
	return members
}

func longRebalanceDelay(o *Options) { o.RebalanceDelay = 30 * time.Second }

func TestRebalanceDelay_DoesNotApplyAfterMostMembersCrash(t *testing.T) {
	simulate(t, 4, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		client, link := f.simulated.Client()
		for _, id := range []string{"a", "b", "c"} {
			f.makeWith(client, id, Fixed(f.ids...), idleHandler, withoutLog, longRebalanceDelay).run()
		}

		f.start("d", idleHandler, longRebalanceDelay)
		f.awaitBalanced(4)

		crashed := time.Now()
		link.Refuse()
		f.awaitOwned("d", 4)
		f.requireWithin(crashed, f.ttl+time.Second)
	})
}

func TestRebalanceDelay_DoesNotApplyToOnlySuccessor(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		old := f.start("old", idleHandler, longRebalanceDelay)
		f.awaitBalanced(1)
		f.start("new", idleHandler, longRebalanceDelay)
		<-time.After(5 * time.Second)
		require.Zero(t, owners(f.mirror.Snapshot())["new"])

		left := time.Now()
		old.leave()
		f.awaitOwned("new", 4)
		f.requireWithin(left, time.Second)
	})
}

func TestRebalanceDelay_DoesNotApplyIfOnlyOwnerIsDrained(t *testing.T) {
	simulate(t, 4, func(_ *testing.T, f *fleet) {
		f.start("old", idleHandler, longRebalanceDelay)
		f.awaitBalanced(1)
		f.start("new", idleHandler, longRebalanceDelay)
		<-time.After(5100 * time.Millisecond)

		drained := time.Now()
		f.putControl("drain/old")
		f.awaitOwned("new", 4)
		f.requireWithin(drained, 100*time.Millisecond)
	})
}

// The first member gets all partitions, because they have had owners. The others relieve it as they join.
func TestRebalanceDelay_DoesNotApplyWhenStoppedFleetStarts(t *testing.T) {
	simulate(t, 32, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		startFour := func() {
			for range 4 {
				f.start(memberName(len(f.members)), idleHandler, longRebalanceDelay)
				<-time.After(time.Second)
			}
		}

		startFour()
		f.awaitBalanced(4)
		f.requireAllLeaveCleanly()
		<-time.After(time.Hour)

		startFour()
		require.Len(t, owners(f.mirror.Snapshot()), 4)

		// A later join waits as usual.
		<-time.After(time.Minute)
		f.start("late", idleHandler, longRebalanceDelay)
		<-time.After(20 * time.Second)
		require.Len(t, owners(f.mirror.Snapshot()), 4)
	})
}

func TestRebalanceDelay_DoesNotApplyAfterOutage(t *testing.T) {
	simulate(t, 32, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		_, first := f.startOnOwnLink(idleHandler, withoutLog, longRebalanceDelay)
		client, others := f.simulated.Client()
		for _, id := range []string{"b", "c", "d"} {
			f.makeWith(client, id, Fixed(f.ids...), idleHandler, withoutLog, longRebalanceDelay).run()
		}

		f.awaitBalanced(4)
		first.Refuse()
		others.Refuse()
		<-time.After(time.Minute)

		// One member returns early, and gets everything.
		first.Heal()
		f.awaitOwned("a", 32)

		healed := time.Now()
		others.Heal()
		f.awaitBalanced(4)
		f.requireWithin(healed, 5*time.Second)
	})
}

// The only member has run out of memory, and restarts with a lower capacity. It finds its old assignment.
func TestCapacity_AppliesBeforeFirstPlan(t *testing.T) {
	simulate(t, 16, func(t *testing.T, f *fleet) {
		crashed, link := f.startOnOwnLink(idleHandler, withoutLog)
		f.awaitOwned("a", 16)
		link.Refuse()
		crashed.leave()
		before := f.awaitUnowned()

		f.start("a", idleHandler, func(o *Options) { o.Capacity = 2 })
		<-time.After(time.Minute)
		require.Equal(t, 2, f.claims(before.Revision))
	})
}

func TestRebalanceDelay_RelievingMembersShareOnePlan(t *testing.T) {
	simulate(t, 100, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		stopped := f.start("stopped", idleHandler)
		f.awaitBalanced(1)
		stopped.leave()

		// The fleet starts again, and one member is five seconds ahead.
		f.start("first", idleHandler, longRebalanceDelay)
		before := f.awaitOwned("first", 100)
		<-time.After(5 * time.Second)

		// The group is never steady for 250 ms while the others join.
		for i := range 9 {
			f.start(memberName(i), idleHandler, longRebalanceDelay)
			<-time.After(100 * time.Millisecond)
		}

		f.awaitBalanced(10)
		require.Equal(t, 90, f.claims(before.Revision))
	})
}

// A StatefulSet stops its first pod last, and starts it first. No other assignment is left to show who is missing.
func TestRebalanceDelay_DoesNotApplyWhenStatefulSetStarts(t *testing.T) {
	simulate(t, 8, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		last := f.start("pod-0", idleHandler, longRebalanceDelay)
		f.awaitBalanced(1)
		last.leave()
		<-time.After(time.Hour)

		f.start("pod-0", idleHandler, longRebalanceDelay)
		<-time.After(5 * time.Second)

		joined := time.Now()
		f.start("pod-1", idleHandler, longRebalanceDelay)
		f.awaitBalanced(2)
		f.requireWithin(joined, time.Second)
	})
}

// One of two members is not most of them.
func TestRebalanceDelay_DoesNotApplyAfterOutageOfPair(t *testing.T) {
	simulate(t, 8, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		_, first := f.startOnOwnLink(idleHandler, withoutLog, longRebalanceDelay)
		client, second := f.simulated.Client()
		f.makeWith(client, "b", Fixed(f.ids...), idleHandler, withoutLog, longRebalanceDelay).run()
		f.awaitBalanced(2)

		first.Refuse()
		second.Refuse()
		<-time.After(time.Minute)

		// One member returns early, and gets everything.
		first.Heal()
		f.awaitOwned("a", 8)

		healed := time.Now()
		second.Heal()
		f.awaitBalanced(2)
		f.requireWithin(healed, 5*time.Second)
	})
}

func TestHandover_AfterQuickShutdownTakesTwoRoundTrips(t *testing.T) {
	simulate(t, 128, func(_ *testing.T, f *fleet) {
		const roundTrip = 20 * time.Millisecond

		f.ttl = 10 * time.Second
		_, link := f.startOnOwnLink(idleHandler)
		f.awaitBalanced(1)
		other := f.start("b", idleHandler)
		f.awaitBalanced(2)

		link.Delay(roundTrip / 2)
		defer link.Heal()

		stopped := time.Now()
		other.leave()
		f.awaitOwned("a", 128)
		f.requireWithin(stopped, 3*roundTrip)
	})
}
