package balancer

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const abandonedWarning = "a quarter or more of the partitions have lost their last member"

// tenants returns n IDs with a prefix, in byte order.
func tenants(prefix string, n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = fmt.Sprintf("%s-%06d", prefix, i)
	}

	return ids
}

// startListing starts a member with an idle handler.
func (f *fleet) startListing(id string, source Source, change ...func(*Options)) *testMember {
	f.t.Helper()
	m := f.make(id, source, idleHandler, change...)
	m.run()

	return m
}

// startRelease starts the members of a release, and waits until they have divided the partitions.
func (f *fleet) startRelease(version, members int, source Source, change ...func(*Options)) (all []*testMember) {
	f.t.Helper()
	for i := range members {
		all = append(all, f.startListing(fmt.Sprintf("v%d-%d", version, i), source, change...))
	}

	<-time.After(10 * time.Second)
	return all
}

// rollOut replaces members as Kubernetes does: it starts a new one, and stops an old one once that has been ready for
// 5 s. It gives up at a member that is not ready after 3 minutes, and returns the new ones.
func (f *fleet) rollOut(old []*testMember, version int, source Source, change ...func(*Options)) (all []*testMember) {
	f.t.Helper()

	for i, replaced := range old {
		next := f.startListing(fmt.Sprintf("v%d-%d", version, i), source, change...)
		all = append(all, next)

		if !becomesReady(next) {
			break
		}

		<-time.After(5 * time.Second)
		replaced.leave()
	}

	return all
}

func becomesReady(m *testMember) bool {
	for deadline := time.Now().Add(3 * time.Minute); time.Now().Before(deadline); {
		if m.Ready() == nil {
			return true
		}

		<-time.After(100 * time.Millisecond)
	}

	return false
}

// requireAbandoned checks which partitions are abandoned, and whether that is worth a warning.
func (f *fleet) requireAbandoned(want []string, areMany bool) {
	f.t.Helper()
	s := f.mirror.Snapshot()
	abandoned := s.Abandoned()

	require.ElementsMatch(f.t, want, abandoned.Partitions)
	require.Equal(f.t, areMany, abandoned.AreMany(s.Ownerships.Len()))
}

// A release has a wrong filter, so its source lists no tenant.
func TestReady_ReleaseThatListsNothingStopsAtFirstMember(t *testing.T) {
	simulate(t, 60, func(t *testing.T, f *fleet) {
		logged, logs := captureLog(zap.WarnLevel)
		released := f.rollOut(f.startRelease(1, 3, Fixed(f.ids...)), 2, Fixed(), logged)

		require.Len(t, released, 1)
		require.ErrorIs(t, released[0].Ready(), errLeftOut)
		require.Equal(t, 1, logs.FilterMessageSnippet("not ready: source lists no partitions").Len())
		require.Equal(t, 60, f.mirror.Snapshot().Ownerships.Len())
	})
}

// The old members keep adding and dropping tenants, and the planner keeps offering new ones to the empty member.
func TestReady_EmptyMemberIsNeverReadyWhileListChanges(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		source := replacingSource(20, time.Second)
		require.Len(t, f.rollOut(f.startRelease(1, 2, source), 2, Fixed(), withoutLog), 1)
	})
}

func TestReady_ServiceWithoutPartitions(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		stream := newChangingSource(nil)
		members := f.rollOut(f.startRelease(1, 2, stream.list), 2, stream.list)
		require.Len(t, members, 2)

		// One member learns of the first tenant before the other, which stays ready.
		stream.set([]string{"acme"})
		members[0].Refresh()
		for range 400 {
			<-time.After(100 * time.Millisecond)
			require.NotErrorIs(t, members[1].Ready(), errLeftOut)
		}

		require.Equal(t, 1, f.mirror.Snapshot().Ownerships.Len())
	})
}

// The last tenant has been paused and deleted, so it is still in the group's list.
func TestReady_EmptyMemberIgnoresPartitionsThatDoNotRun(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.start("old", idleHandler)
		f.awaitOwned("old", 1)

		empty := f.startListing("new", Fixed(), withoutLog)
		<-time.After(2 * time.Minute)
		require.ErrorIs(t, empty.Ready(), errLeftOut)

		f.putControl("pause/0")
		<-time.After(2*time.Minute + time.Second)
		require.NoError(t, empty.Ready())
	})
}

// The only old member restarts, so that no partition has an owner when the empty member looks.
func TestReady_EmptyMemberOutlastsRestartOfOthers(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		old := f.startRelease(1, 1, Fixed(f.ids...))[0]
		empty := f.startRelease(2, 1, Fixed(), withoutLog)[0]

		old.leave()
		time.AfterFunc(40*time.Second, f.make("restarted", Fixed(f.ids...), idleHandler).run)
		require.False(t, becomesReady(empty))
	})
}

// The database returns no rows for a while. That is an outage of a shared dependency, and makes no member unready.
func TestReady_OutlastsEmptyList(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		m := f.startListing("a", stream.list, withoutLog)
		f.start("b", idleHandler)
		f.awaitBalanced(2)
		f.awaitReadiness(m)

		stream.set(nil)
		<-time.After(2 * time.Minute)
		f.awaitOwned("b", 2)
		require.NoError(t, m.Ready())
	})
}

func TestAbandoned_ByReleaseThatListsAThird(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		all := tenants("tenant", 300)
		logged, logs := captureLog(zap.WarnLevel)

		// The rollout completes, and the group says so as soon as the last old member has left.
		bad := f.rollOut(f.startRelease(1, 3, Fixed(all...)), 2, Fixed(all[:100]...), logged)
		require.Len(t, bad, 3)
		<-time.After(time.Second)
		f.requireAbandoned(all[100:], true)

		// The partitions leave the list, and the planner keeps warning.
		<-time.After(7 * time.Minute)
		f.awaitList(all[:100]...)
		f.requireAbandoned(all[100:], true)

		warnings := logs.FilterMessage(abandonedWarning).All()
		require.Len(t, warnings, 2)
		require.Contains(t, warnings[0].ContextMap()["remedy"], "tenure partition remove "+f.group.String()+" --abandoned")

		// Another release with the same fault changes nothing, although it replaces the planner.
		bad = f.rollOut(bad, 3, Fixed(all[:100]...), withoutLog)
		f.requireAbandoned(all[100:], true)

		// The rollback brings them back.
		f.rollOut(bad, 4, Fixed(all...), withoutLog)
		f.requireAbandoned(nil, false)
		require.Empty(t, f.mirror.Snapshot().Controls.Abandoned.Partitions)
	})
}

// The release reads another environment's table. It is ready, as any member with a list is.
func TestAbandoned_ByReleaseThatListsOthers(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		old := f.startRelease(1, 2, Fixed(tenants("production", 10)...))
		require.Len(t, f.rollOut(old, 2, Fixed(tenants("staging", 10)...), withoutLog), 2)

		<-time.After(5 * time.Minute)
		f.requireAbandoned(tenants("production", 10), true)
	})
}

// No other member is running, so readiness cannot stop this release.
func TestAbandoned_ByOnlyReplicaThatListsNothing(t *testing.T) {
	simulate(t, 4, func(_ *testing.T, f *fleet) {
		f.startRelease(1, 1, Fixed(f.ids...))[0].leave()
		f.startRelease(2, 1, Fixed(), withoutLog)

		<-time.After(5 * time.Minute)
		f.requireAbandoned(f.ids, true)
	})
}

// More partitions are abandoned than a member's record can name.
func TestAbandoned_BeyondRoomOfMemberRecord(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		lost := tenants(fmt.Sprintf("%0500d", 0), 5000)
		require.NoError(t, f.observer.NewList(f.group, 64).Add(t.Context(), lost))

		f.startListing("a", Fixed("acme"), withoutLog)
		<-time.After(5 * time.Minute)

		f.awaitList("acme")
		require.Equal(t, groups.Abandoned{Partitions: lost, Counted: 5000, WereMany: true}, f.mirror.Snapshot().Abandoned())
	})
}

// Each of five zones has a member, which lists the devices of its zone.
func TestAbandoned_ByZonesThatDie(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes a second of CPU time.

	simulate(t, 0, func(t *testing.T, f *fleet) {
		logged, logs := captureLog(zap.WarnLevel)
		zones := make(map[string]*testMember)
		for _, zone := range []string{"a", "b", "c", "d", "e"} {
			zones[zone] = f.startListing(zone, Fixed(tenants(zone, 4)...), logged)
		}
		<-time.After(time.Minute)

		// A fifth is recorded, but is not worth a warning.
		zones["a"].leave()
		<-time.After(10 * time.Minute)
		f.requireAbandoned(tenants("a", 4), false)
		require.Zero(t, logs.FilterMessage(abandonedWarning).Len())

		// Losses add up.
		zones["b"].leave()
		<-time.After(2 * time.Minute)
		f.requireAbandoned(slices.Concat(tenants("a", 4), tenants("b", 4)), true)
		require.Equal(t, 1, logs.FilterMessage(abandonedWarning).Len())

		// An operator accepts the loss of three devices, which leaves 5 of 17. After two more, the warning ends.
		require.NoError(t, admin.RemovePartitions(t.Context(), f.observer.Store, f.group, tenants("a", 3)))
		<-time.After(time.Second)
		f.requireAbandoned(append(tenants("b", 4), "a-000003"), true)

		require.NoError(t, admin.RemovePartitions(t.Context(), f.observer.Store, f.group, tenants("b", 2)))
		<-time.After(10 * time.Minute)
		f.requireAbandoned([]string{"a-000003", "b-000002", "b-000003"}, false)
		require.Equal(t, 1, logs.FilterMessage(abandonedWarning).Len())
	})
}

func TestAbandoned_NotIfSourceDropsThem(t *testing.T) {
	simulate(t, 12, func(_ *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		old := f.startRelease(1, 3, stream.list)

		// Only one member has noticed when the others are replaced.
		stream.set([]string{"0"})
		old[2].Refresh()
		f.rollOut(old, 2, stream.list)

		<-time.After(5 * time.Minute)
		f.awaitList("0")
		f.requireAbandoned(nil, false)
	})
}

// The source drops most partitions while the members cannot tell etcd.
func TestAbandoned_NotIfDroppedDuringOutage(t *testing.T) {
	simulate(t, 12, func(_ *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		client, link := f.simulated.Client()
		f.makeWith(client, "a", stream.list, idleHandler, withoutLog).run()
		f.awaitOwned("a", 12)

		link.Refuse()
		stream.set([]string{"0"})
		<-time.After(10 * time.Minute)
		link.Heal()

		<-time.After(5 * time.Minute)
		f.awaitList("0")
		f.requireAbandoned(nil, false)
	})
}

// The devices have moved from one zone to another long before that dies.
func TestAbandoned_AlthoughAnotherSourceOnceDroppedThem(t *testing.T) {
	simulate(t, 4, func(_ *testing.T, f *fleet) {
		west := newChangingSource(f.ids)
		f.startListing("west", west.list, withoutLog)
		east := f.startListing("east", Fixed("1", "2", "3"))
		<-time.After(time.Minute)

		west.set([]string{"0"})
		<-time.After(10 * time.Minute)

		east.leave()
		<-time.After(2 * time.Minute)
		f.requireAbandoned([]string{"1", "2", "3"}, true)
	})
}

// replacingSource lists n partitions, of which a new one replaces the oldest at each interval.
func replacingSource(n int, interval time.Duration) Source {
	began := time.Now()

	return func(context.Context) (ids []string, _ error) {
		first := int(time.Since(began) / interval)
		for i := range n {
			ids = append(ids, fmt.Sprintf("room-%06d", first+i))
		}

		return ids, nil
	}
}

// Each restart of the only replica abandons the rooms that have closed since its last call of the source.
func TestAbandoned_ByRestartsDoNotAddUp(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	parallelUnlessRealEtcd(t)

	for _, interval := range []time.Duration{5 * time.Second, time.Second} {
		inBubble(t, 0, func(t *testing.T, f *fleet) {
			f.ttl = longTTL
			source := replacingSource(60, interval)
			logged, logs := captureLog(zap.WarnLevel)

			for version := range 12 {
				m := f.startRelease(version, 1, source, logged)[0]
				<-time.After(2*time.Minute + 15*time.Second)

				s := f.mirror.Snapshot()
				require.False(t, s.Abandoned().AreMany(s.Ownerships.Len()), "after %d restarts", version)

				m.leave()
			}

			require.Greater(t, len(f.mirror.Snapshot().Abandoned().Partitions), 20)
			require.Zero(t, logs.FilterMessage(abandonedWarning).Len())
		})
	}
}

// One zone dies, while the tenants of the other keep changing. That must neither hide the loss nor end its warning.
func TestAbandoned_AreNotExcusedOnceTheyAreMany(t *testing.T) {
	parallelUnlessRealEtcd(t)

	for _, c := range []struct {
		lost, others  int
		replacedEvery time.Duration
	}{
		{lost: 25, others: 75, replacedEvery: time.Minute},
		{lost: 30, others: 70, replacedEvery: 5 * time.Second},
	} {
		inBubble(t, 0, func(_ *testing.T, f *fleet) {
			f.ttl = longTTL
			f.startListing("west", replacingSource(c.others, c.replacedEvery), withoutLog)
			east := f.startListing("east", Fixed(tenants("east", c.lost)...), withoutLog)
			<-time.After(2*time.Minute + 15*time.Second)

			east.leave()
			<-time.After(5 * time.Minute)
			f.requireAbandoned(tenants("east", c.lost), true)
		})
	}
}

// A tenant is paused, then deleted, and resumed much later.
func TestAbandoned_NotIfDroppedWhilePaused(t *testing.T) {
	simulate(t, 2, func(_ *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		f.startRelease(1, 1, stream.list)
		f.putControl("pause/1")

		stream.set([]string{"0"})
		<-time.After(7 * time.Minute)

		f.deleteKey("control", "pause/1")
		f.awaitList("0")
		f.requireAbandoned(nil, false)
	})
}

// A few partitions are abandoned, and then the source drops almost all others.
func TestAbandoned_DoNotBecomeManyIfOthersAreDropped(t *testing.T) {
	simulate(t, 20, func(_ *testing.T, f *fleet) {
		stream := newChangingSource(f.ids[2:])
		f.startRelease(1, 1, Fixed(f.ids...))[0].leave()
		f.startRelease(2, 1, stream.list)
		<-time.After(2 * time.Minute)

		stream.set([]string{"2"})
		<-time.After(2 * time.Minute)
		f.requireAbandoned([]string{"0", "1"}, false)
	})
}

func TestAbandoned_CorruptRecordKeepsThemInList(t *testing.T) {
	simulate(t, 3, func(_ *testing.T, f *fleet) {
		f.put("control", "abandoned", "another program's")
		f.startRelease(1, 1, Fixed(f.ids...))[0].leave()

		// A dropped partition still leaves the list.
		stream := newChangingSource([]string{"0", "1"})
		f.startRelease(2, 1, stream.list, withoutLog)
		stream.set([]string{"0"})
		<-time.After(5 * time.Minute)
		f.awaitList("0", "2")
		f.requireAbandoned([]string{"2"}, true)

		// The operator deletes the record.
		f.deleteKey("control", "abandoned")
		f.awaitList("0")
		f.requireAbandoned([]string{"2"}, true)
	})
}
