package balancer

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
)

// smallPages gives pages to a list or an assignment of over four partitions.
func smallPages(o *Options) { o.Driver.PageSize = 2 }

func TestPages_ChangeRewritesOnlyItsOwn(t *testing.T) {
	simulate(t, 40, func(t *testing.T, f *fleet) {
		tenants := newChangingSource(f.ids)
		for i := range 4 {
			f.make(memberName(i), tenants.list, idleHandler, smallPages).run()
		}

		before := f.awaitBalanced(4)

		f.ids = numbered(41)
		tenants.set(f.ids)
		f.members[0].Refresh()
		owner := f.awaitBalanced(4).Ownerships.Get("40").OwnerID
		<-time.After(time.Minute)

		written, err := f.client.Get(soon(t), f.key("", ""), clientv3.WithPrefix(), clientv3.WithMinModRev(before.Revision+1))
		require.NoError(t, err)

		var keys []string
		for _, kv := range written.Kvs {
			keys = append(keys, strings.TrimPrefix(string(kv.Key), f.key("", "")))
		}

		require.Equal(t, []string{
			"assignment/" + owner, "assignment/" + owner + "/5",
			"control/partitions", "control/partitions/20",
			"ownership/40", "planner/current",
		}, keys)
	})
}

func TestPages_MissingOneOfListStopsNothing(t *testing.T) {
	run(t, 10, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		tenants := newChangingSource(f.ids)
		a := f.make("a", tenants.list, idleHandler, smallPages, listEvery(time.Second))
		a.run()
		before := f.awaitBalanced(1)

		f.deleteKey("control", "partitions/1")
		f.await("the list is corrupt", func(s *groups.Snapshot) bool { return len(s.Corrupt) == 1 })

		// Another member joins, and only its share moves. It then plans alone.
		f.make("b", tenants.list, idleHandler, smallPages, listEvery(time.Second)).run()
		f.awaitBalanced(2)
		require.Equal(t, 5, f.claims(before.Revision))

		a.leave()
		f.awaitBalanced(1)

		// An operator deletes the head, and new partitions start again.
		f.ids = numbered(11)
		tenants.set(f.ids)
		f.deleteKey("control", "partitions")
		require.Empty(t, f.awaitBalanced(1).Corrupt)
	})
}

func TestPages_MissingOneOfAssignmentIsRewritten(t *testing.T) {
	simulate(t, 8, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, smallPages, withoutLog)
		before := f.awaitBalanced(1)

		deletedAt := f.deleteKey("assignment", "a/1")
		f.await("the assignment is complete", func(s *groups.Snapshot) bool {
			return s.Revision > deletedAt && len(s.Assignments["a"].Partitions) == len(f.ids)
		})

		<-time.After(time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestPages_DirectoryKnowsAllPartitions(t *testing.T) {
	run(t, 10, func(t *testing.T, f *fleet) {
		// The member has room for only one partition, so the directory knows the others only from the list.
		tenants := newChangingSource(f.ids)
		m := f.make("a", tenants.list, idleHandler, smallPages, func(o *Options) { o.Capacity = 1 })
		m.run()
		f.awaitOwned("a", 1)

		directory, err := OpenDirectory(soon(t), f.client, f.group, nil)
		require.NoError(t, err)
		defer directory.Close()

		isListed := func(id string) bool { return directory.owners.Lookup(id).Listed }
		require.True(t, isListed("9"))
		require.ErrorIs(t, directory.Do(soon(t), "10", nil), ErrUnknownPartition)

		tenants.set(numbered(11))
		m.Refresh()
		require.Eventually(t, func() bool { return isListed("10") }, testTimeout, time.Millisecond)

		// Without a page, it no longer knows which partitions do not exist.
		f.deleteKey("control", "partitions/4")
		require.Eventually(t, func() bool { return !directory.owners.Lookup("9").HasList }, testTimeout, time.Millisecond)
	})
}

// An operator takes a partition, and alerts its owner through the head of its assignment.
func TestPages_AlertReachesOwner(t *testing.T) {
	simulate(t, 10, func(t *testing.T, f *fleet) {
		causes := make(chan error, 2*len(f.ids))
		f.start("a", sendCauseTo(causes), smallPages, withoutLog).awaitPhase(handling, f.ids...)
		<-time.After(time.Second)

		reset := time.Now()
		f.resetToEvent3()
		require.Error(t, receive(t, causes, "the handler is canceled"))
		f.requireWithin(reset, 100*time.Millisecond)
	})
}

// The restore is too small for the member to notice. Its copies then have newer records than etcd, at lower revisions.
func TestPages_CopiesDoNotOutliveRestore(t *testing.T) {
	simulate(t, 12, func(_ *testing.T, f *fleet) {
		f.ttl = 35 * time.Second

		// A partition leaves, so the member reads the pages of the list.
		tenants := newChangingSource(numbered(13))
		f.make("a", tenants.list, idleHandler, smallPages, withoutLog).run()
		f.awaitOwned("a", 13)
		tenants.set(f.ids)
		<-time.After(2 * time.Minute)

		// After the backup, a page changes in the list and in the assignment.
		backup := f.simulated.Snapshot()
		f.putControl("pause/0")
		f.ids = numbered(13)
		tenants.set(f.ids)
		<-time.After(2 * time.Minute)

		f.restoreAsDocumented(func() { f.simulated.RestoreWithBump(backup, 400_000_000) })
		<-time.After(2 * time.Minute)
		f.awaitBalanced(1)
	})
}

// The planner's watch loses the change of a page, but delivers a later head.
func TestPrune_OverwritesNoPageFromLostEvent(t *testing.T) {
	simulate(t, 9, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		tenants := newChangingSource(f.ids)

		client, link := f.simulated.Client()
		f.makeWith(client, "a", tenants.list, idleHandler, smallPages).run()
		f.awaitBalanced(1)

		b, c := f.make("b", tenants.list, idleHandler, smallPages), f.make("c", tenants.list, idleHandler, smallPages)
		b.run()
		c.run()

		// Partition 8 departs. It is alone on its page, and a pause keeps it there.
		f.putControl("pause/8")
		tenants.set(numbered(8))
		<-time.After(135 * time.Second)

		// "x" gets the other place on that page, and "y" a new page.
		loseWatchEvents(link, func() {
			tenants.set(append(numbered(8), "x"))
			b.Refresh()
			<-time.After(20 * time.Millisecond)
		})

		tenants.set(append(numbered(8), "x", "y"))
		c.Refresh()
		<-time.After(10 * time.Millisecond)

		f.deleteKey("control", "pause/8")
		pruned := f.await("8 has left", func(s *groups.Snapshot) bool { return !slices.Contains(s.Controls.Partitions, "8") })
		require.Contains(t, pruned.Controls.Partitions, "x")
	})
}

// longIDs returns a list that is twice as long as the largest request that etcd accepts by default.
func longIDs() []string {
	ids := make([]string, 300)
	for i := range ids {
		ids[i] = fmt.Sprintf("%03d%s", i, strings.Repeat("p", 10_000))
	}

	return ids
}

func TestPages_HoldMoreThanOneRequest(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	runReal(t, 0, func(_ *testing.T, f *fleet) {
		f.ttl = longTTL
		f.ids = longIDs()

		// One member has all, and then shares them.
		tenants := newChangingSource(f.ids)
		f.make("a", tenants.list, idleHandler, listEvery(time.Second), withoutLog).run()
		f.awaitBalanced(1)
		f.make("b", tenants.list, idleHandler, listEvery(time.Second), withoutLog).run()
		f.awaitBalanced(2)

		// More partitions leave than a member's record can name.
		f.ids = f.ids[:10]
		tenants.set(f.ids)
		f.await("only the others are left", func(s *groups.Snapshot) bool {
			return slices.Equal(s.Controls.Partitions, f.ids) && f.balanced(2)(s)
		})
	})
}

// The member cannot name all that it lacks. If it were assigned the others, they would stop.
func TestLists_VeryWrongOneStopsNoPartition(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.ids = longIDs()
		f.start("a", idleHandler)
		before := f.awaitBalanced(1)

		f.make("b", func(context.Context) ([]string, error) { return f.ids[:1], nil }, idleHandler, withoutLog).run()
		require.True(t, f.awaitMembers(2).Members["b"].LacksMore)

		// The member reviews its lacks several times.
		<-time.After(20 * time.Second)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestLists_MemberJoinsDespiteLowRequestLimit(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	etcd := etcdtest.Start(t, etcdtest.Defaults, func(cfg *embed.Config) { cfg.MaxRequestBytes = 512 << 10 })
	f := newFleet(t, etcd.Endpoints(), 0)
	f.ttl = longTTL
	f.ids = longIDs()[:80]

	f.start("a", idleHandler, withoutLog)
	f.awaitBalanced(1)

	f.make("b", Fixed("other"), idleHandler, withoutLog).run()
	require.True(t, f.awaitMembers(2).Members["b"].LacksMore)
}
