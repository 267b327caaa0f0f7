// Package recovery measures how a fleet starts and recovers on a simulated etcd with a finite capacity. Its tests
// limit the counts, and "make bench" publishes them. They also check G6's bounds, and paced claims under faults.
//
// Most cases stand for 200 members with 10,000 partitions and the default options. To save time, they run with a
// quarter of the members, of the partitions and of etcd's CPU, which changes the results by a few percent. The order
// of goroutines and the members' jitter are not seeded, so the results of one case vary.
//
// It is for Tenure's own tests, and is not a supported API.
package recovery

import (
	"cmp"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/defaults"
)

const (
	scale = 4

	// outage is long enough for all leases to expire.
	outage = defaults.MinLeaseTTL + 3*time.Second
)

// size is the size of a fleet.
type size struct{ members, partitions int }

// Case is something that happens to the fleet, and the etcd on which it does.
type Case struct {
	CPUs        float64       // etcd's, for the fleet's full size
	Sync        time.Duration // of etcd's log. Defaults to 2 ms.
	Checkpoints bool          // each partition has a new position in each interval

	size size // defaults to the large fleet
	play func(*fleet)
}

// Cases returns the cases by name.
func Cases() map[string]Case {
	return map[string]Case{
		"cold":      {play: startTogether, CPUs: 1},
		"first":     {play: startAfterFirst, CPUs: 1},
		"pause":     {play: pause, CPUs: 1},
		"cut":       {play: cut, CPUs: 1},
		"cut_three": {play: cut, CPUs: 1, size: size{members: 3, partitions: 32}},
		"overload":  {play: pause, CPUs: 0.1},
		"restart":   {play: restartEtcd, CPUs: 0.16, Checkpoints: true},
		"slow_disk": {play: restartEtcd, CPUs: 1, Sync: 300 * time.Millisecond, Checkpoints: true},
	}
}

// Result is what has happened between the start of the fleet, or the end of the fault, and the group's balance.
type Result struct {
	IsSettled bool // the group was balanced within two minutes, and stayed so for a TTL
	Time      time.Duration
	Claims    float64 // sent per partition, including those that lost or were resent
	Starts    float64 // of handlers, per partition
	Moves     int     // starts on another member than the partition's previous one
}

// Run plays the case in its own synctest bubble. It fails the test if two handlers of a partition overlap.
func (c Case) Run(t *testing.T) (result Result) {
	t.Helper()

	large := size{members: 200 / scale, partitions: 10_000 / scale}
	capacity := etcdsim.Capacity{CPUs: c.CPUs / scale, Sync: cmp.Or(c.Sync, 2*time.Millisecond)}

	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, cmp.Or(c.size, large), capacity)
		defer f.stop()

		if c.Checkpoints {
			f.running.Go(f.markPositions)
		}

		c.play(f)
		result = f.settle(f.size.members, defaults.MinLeaseTTL)
	})

	return result
}

// startTogether starts all members at the same moment.
func startTogether(f *fleet) {
	f.etcd.SetCapacity(f.capacity)
	f.start(f.size.members)
}

// startAfterFirst lets one member claim all partitions before the others start.
func startAfterFirst(f *fleet) {
	f.etcd.SetCapacity(f.capacity)
	f.start(1)
	f.settle(1, 0)
	f.start(f.size.members - 1)
}

// pause lets all leases expire. The members then return at the same moment.
func pause(f *fleet) {
	beginAtRest(f)

	resume := f.requests.hold()
	<-time.After(outage)

	f.resetCounts()
	resume()
}

// cut lets all leases expire. The members then return one by one, as their backoffs end.
func cut(f *fleet) { disconnect(f, outage, (*etcdsim.Link).Refuse) }

// disconnect applies a fault to all members' links, and heals them together.
func disconnect(f *fleet, length time.Duration, fault func(*etcdsim.Link)) {
	beginAtRest(f)

	for _, link := range f.links {
		fault(link)
	}

	<-time.After(length)

	f.resetCounts()
	for _, link := range f.links {
		link.Heal()
	}
}

// restartEtcd ends all members' trust, but their leases survive.
func restartEtcd(f *fleet) {
	beginAtRest(f)

	f.etcd.Stop()
	<-time.After(outage)

	f.resetCounts()
	f.etcd.Start()
}

// beginAtRest starts the fleet on an etcd with enough CPU, limits that, and returns at a random moment between two
// checkpoints.
func beginAtRest(f *fleet) {
	f.etcd.SetCapacity(etcdsim.Capacity{CPUs: 1, Sync: f.capacity.Sync})
	f.start(f.size.members)
	require.True(f.t, f.settle(f.size.members, time.Second).IsSettled, "the fleet starts")

	f.etcd.SetCapacity(f.capacity)
	<-time.After(rand.N(defaults.CheckpointInterval))
}
