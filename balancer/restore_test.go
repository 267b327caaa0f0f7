package balancer

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The pod of a StatefulSet was replaced since the backup, which has its predecessor's record under the same name.
func TestRestore_MemberOutlivesRecordOfPredecessor(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		predecessor := f.start("a", idleHandler)
		f.awaitBalanced(1)
		backup := f.simulated.Snapshot()
		predecessor.leave()

		m, link := f.startOnOwnLink(idleHandler, withoutLog)
		<-time.After(time.Minute)

		link.Refuse()
		<-time.After(time.Minute)
		f.simulated.Restore(backup)
		link.Heal()

		<-time.After(time.Minute)
		require.NoError(t, m.Ready())
		m.awaitPhase(handling, f.ids...)
	})
}

// The backup has the member's lease and its ownership. Its other records could be out of date.
func TestRestore_IsNoticedWithoutOutage(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		var starts atomic.Int64
		_, link := f.startOnOwnLink(countStarts(&starts), withoutLog)
		<-time.After(time.Minute)

		f.simulated.Restore(f.simulated.Snapshot())
		link.Reset()

		<-time.After(2 * f.ttl)
		require.EqualValues(t, 2, starts.Load())
	})
}

// restoreAsDocumented calls restore while etcd is down, after the wait that docs/runbooks/etcd-restore.md requires.
func (f *fleet) restoreAsDocumented(restore func()) {
	f.simulated.Stop()
	<-time.After(f.ttl)
	restore()
	f.simulated.Start()
}

// The backup lacks the lease of b, and assigns its partitions to a. Without the wait, b would still trust that lease.
func TestRestore_MakesNoSecondOwner(t *testing.T) {
	parallelUnlessRealEtcd(t)

	for offset := time.Duration(0); offset < 12*time.Second; offset += 2 * time.Second {
		inBubble(t, 4, func(t *testing.T, f *fleet) {
			f.ttl = 35 * time.Second

			var running sync.Map
			handler := func(ctx context.Context, p *Partition) error {
				_, isRunning := running.Swap(p.ID(), nil)
				assert.False(t, isRunning, "partition %s has two handlers", p.ID())
				defer running.Delete(p.ID())

				return idleHandler(ctx, p)
			}

			// The offset varies the moments of the two members' renewals.
			a := f.start("a", handler, withoutLog)
			<-time.After(time.Minute + offset)
			backup := f.simulated.Snapshot()
			f.start("b", handler, withoutLog)
			<-time.After(time.Minute + offset)

			f.restoreAsDocumented(func() { f.simulated.Restore(backup) })
			<-time.After(time.Minute)
			a.awaitPhase(handling, sortedPartitionsOf(f.awaitBalanced(2), "a")...)
		})
	}
}

// A busy etcd has had 600 million writes since the backup, so the revision jumps too little to reveal the restore.
func TestRestore_NeedNotBeNoticed(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = 35 * time.Second
		source := newChangingSource(f.ids)
		f.make("a", source.list, idleHandler, withoutLog).run()
		f.awaitOwned("a", 2)

		// In the backup, the member's record states that it lacks a partition.
		source.set([]string{"0"})
		f.awaitOwned("a", 1)
		backup := f.simulated.Snapshot()
		source.set(f.ids)
		f.awaitOwned("a", 2)

		f.restoreAsDocumented(func() { f.simulated.RestoreWithBump(backup, 400_000_000) })
		<-time.After(time.Minute)

		owned, _ := f.simulated.List(f.key("ownership", ""))
		require.Len(t, owned, 2)
	})
}
