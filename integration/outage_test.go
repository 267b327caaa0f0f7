//go:build integration

package integration_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Consumers outlast an outage of etcd that is many times as long as their TTL. No checkpoint is lost or goes back.
func TestConsume_SurvivesEtcdOutage(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.Start(t)
	f := newFleet(t, newModerateHub(t), etcd.Endpoints())
	consumers := []string{"a", "b", "c", "d"}
	before := f.startAndCheckpoint(consumers...)

	// The only etcd node is down for 30 s, so all consumers lose trust in their leases.
	etcd.Node(0).Stop()
	testkit.Sleep(t, 30*time.Second)
	etcd.Node(0).Restart()

	// The same processes continue, and the checkpoints have survived the restart.
	f.requireRecovery(consumers...)
	f.requireCheckpointsContinue(before)
}

// Acknowledged checkpoints survive the failure of an etcd node, even of the leader that acknowledged them (G4).
func TestConsume_SurvivesPausedEtcdLeader(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 3)
	f := newFleet(t, newModerateHub(t), etcd.Endpoints())
	consumers := []string{"a", "b", "c", "d"}
	before := f.startAndCheckpoint(consumers...)

	// The leader is paused, and the other two nodes elect a new one.
	leader := etcd.Leader()
	etcd.Pause(leader)
	require.NotEqual(t, leader, etcd.Leader())

	// The former leader resumes after three times the TTL, with an outdated view of the leases.
	testkit.Sleep(t, 3*ttl)
	etcd.Resume(leader)

	// The same processes continue, and the checkpoints have survived the election.
	f.requireRecovery(consumers...)
	f.requireCheckpointsContinue(before)
}

// startAndCheckpoint starts consumers, and waits until they share the partitions and have written checkpoints for them.
// It returns etcd's history of checkpoints.
func (f *testFleet) startAndCheckpoint(names ...string) map[string][]written {
	f.t.Helper()

	f.start(names...)
	f.awaitShared(names...)
	for _, name := range names {
		f.awaitCheckpoints(name)
	}

	return f.checkpoints()
}

// requireRecovery checks that, after a fault, the consumers catch up with the stream and share its partitions. It then
// stops them, and checks the guarantees.
func (f *testFleet) requireRecovery(names ...string) {
	f.t.Helper()

	healedAt := time.Now()
	events := f.awaitCaughtUp()
	caughtUp := time.Since(healedAt)
	f.awaitShared(names...)

	f.leave(names...)
	checkpoints := f.requireGuarantees()

	gap, partition := f.longestGap()
	f.t.Logf("caught up %v after the fault; longest gap between two events %v (partition %s); %d of %d events repeated; "+
		"%d checkpoints", caughtUp.Round(time.Millisecond),
		gap.Round(time.Millisecond), partition, f.repeated, events, checkpoints)
}

// requireCheckpointsContinue checks that etcd's history still begins with the earlier checkpoints, and that each
// partition has newer ones.
func (f *testFleet) requireCheckpointsContinue(before map[string][]written) {
	f.t.Helper()
	require.NotEmpty(f.t, before, "checkpoints before the fault")

	after := f.checkpoints()
	for partition, writes := range after {
		require.Greater(f.t, len(writes), len(before[partition]), "no new checkpoint of partition %s", partition)
	}

	for partition, earlier := range before {
		require.Contains(f.t, after, partition)
		require.Equal(f.t, earlier, after[partition][:len(earlier)], "earlier checkpoints of partition %s", partition)
	}
}

// longestGap returns the longest time between two events of a partition.
func (f *testFleet) longestGap() (longest time.Duration, partition string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	printedAt := make(map[string][]time.Time) // by partition, of all consumers
	for source, lines := range f.prints {
		for _, line := range lines {
			printedAt[source.partition] = append(printedAt[source.partition], line.at)
		}
	}

	for id, times := range printedAt {
		slices.SortFunc(times, time.Time.Compare)
		for i := 1; i < len(times); i++ {
			if gap := times[i].Sub(times[i-1]); gap > longest {
				longest = gap
				partition = id
			}
		}
	}

	return longest, partition
}
