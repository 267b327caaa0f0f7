package balancer

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// etcd's gRPC proxy can drop some of a watch's events without an error, and deliver later ones. Unlike a silent watch,
// such a watch has seen the latest revision, and looks up to date.
func TestDirectory_RecoversFromLostWatchEvents(t *testing.T) {
	simulate(t, 3, func(t *testing.T, f *fleet) {
		former := f.putOwner("0", "a")
		deleted := f.putOwner("1", "a")
		client, link := f.simulated.Client()
		d := f.openDirectory(client)

		// The watch loses a move and a release.
		lost := time.Now()
		loseWatchEvents(link, func() {
			f.putOwner("0", "b")
			f.deleteKey("ownership", "1")
		})

		// It delivers the next change, so the directory has a gap.
		f.putOwner("2", "c")
		d.awaitOwner("2", "c")
		d.requireOwner("0", former)
		d.requireOwner("1", deleted)

		// Even without a request, the directory is stale for little more than a minute.
		d.awaitOwner("0", "b")
		d.awaitUnowned("1")
		f.requireWithin(lost, 70*time.Second)
		require.NoError(t, d.Do(soon(t), "0", acceptedBy("b")))
	})
}

// A planner that took a later event as proof that it knows all earlier ones would keep planning for the wrong members.
func TestPlanner_RecoversFromLostWatchEvents(t *testing.T) {
	simulate(t, 6, func(t *testing.T, f *fleet) {
		// a is the planner, and shares the partitions with b.
		client, link := f.simulated.Client()
		f.makeWith(client, "a", Fixed(f.ids...), idleHandler).run()
		f.awaitBalanced(1)
		b := f.start("b", idleHandler)
		f.awaitBalanced(2)

		// Its watch loses that c replaces b, which leaves the number of members unchanged.
		loseWatchEvents(link, func() {
			b.leave()
			f.awaitMembers(1)
			f.start("c", idleHandler)
			f.awaitMembers(2)
		})
		require.Zero(t, owners(f.mirror.Snapshot())["c"])

		// It delivers that d joins. The planner must find both lost changes too.
		f.start("d", idleHandler)
		require.Equal(t, map[string]int{"a": 2, "c": 2, "d": 2}, owners(f.awaitBalanced(3)))
	})
}

func TestMember_RecoversFromLostWatchEvents(t *testing.T) {
	simulate(t, 12, func(t *testing.T, f *fleet) {
		// a is the planner, and shares the partitions with b.
		f.start("a", idleHandler)
		f.awaitBalanced(1)
		client, link := f.simulated.Client()
		f.makeWith(client, "b", Fixed(f.ids...), idleHandler).run()
		f.awaitBalanced(2)

		// c joins. b's watch loses the new assignment, so only a hands partitions over.
		loseWatchEvents(link, func() {
			f.start("c", idleHandler)
			f.awaitOwned("c", 2)
		})
		require.Equal(t, 6, owners(f.mirror.Snapshot())["b"])

		// d joins. The watch delivers that assignment, and b makes up for the lost one too.
		f.start("d", idleHandler)
		f.awaitBalanced(4)
	})
}

// loseWatchEvents drops the events that change causes. The link's watches stay open, and deliver later events.
func loseWatchEvents(link *etcdsim.Link, change func()) {
	synctest.Wait()
	link.SilenceWatches()

	change()

	synctest.Wait()
	link.Heal()
}
