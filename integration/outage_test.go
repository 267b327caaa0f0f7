//go:build integration

package integration_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// etcd is stopped for 30 s, many times the TTL, and restarted. All consumers survive and continue, and no checkpoint is
// lost or goes back.
func TestConsume_SurvivesEtcdOutage(t *testing.T) {
	t.Parallel()
	const outage = 30 * time.Second
	etcd := etcdtest.Start(t)
	f := newFleet(t, newModerateHub(t), etcd.Endpoints())
	f.start("a", "b", "c", "d")
	f.awaitShared("a", "b", "c", "d")

	before := f.checkpoints()
	etcd.Node(0).Stop()
	sleep(t, outage)
	etcd.Node(0).Restart()
	f.requireRecovery(before, "etcd is back")
}

// The leader of a three-node etcd is paused for three times the TTL and then resumes.
func TestConsume_SurvivesPausedEtcdLeader(t *testing.T) {
	t.Parallel()
	const pause = 3 * ttl
	etcd := etcdtest.StartProcesses(t, 3)
	f := newFleet(t, newModerateHub(t), etcd.Endpoints())
	f.start("a", "b", "c", "d")
	f.awaitShared("a", "b", "c", "d")

	before := f.checkpoints()
	leader := etcd.Leader()
	etcd.Pause(leader)
	next := etcd.Leader()
	require.NotEqual(t, leader, next)
	sleep(t, pause)
	etcd.Resume(leader)
	f.requireRecovery(before, "the leader is back")
}

// requireRecovery checks that after a fault the consumers share and read all partitions and write checkpoints, and that
// the earlier checkpoints are still in etcd's history.
func (f *testFleet) requireRecovery(before map[string][]written, event string) {
	f.t.Helper()
	back := time.Now()
	events := f.awaitCaughtUp()
	caughtUp := time.Since(back)
	f.awaitShared("a", "b", "c", "d")
	f.leave("a", "b", "c", "d")

	checkpoints := f.requireGuarantees()
	after := f.checkpoints()
	for partition, had := range before {
		require.Equal(f.t, had, after[partition][:len(had)], "earlier checkpoints of partition %s", partition)
	}
	for partition, all := range after {
		require.Greater(f.t, len(all), len(before[partition]), "no new checkpoint of partition %s", partition)
	}
	gap, at := f.longestGap()
	f.t.Logf("caught up %v after %s; longest gap between two events %v (partition %s); %d of %d events repeated; "+
		"%d checkpoints", caughtUp.Round(time.Millisecond), event,
		gap.Round(time.Millisecond), at, f.repeated, events, checkpoints)
}

// longestGap returns the longest time between two events of a partition.
func (f *testFleet) longestGap() (longest time.Duration, partition string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	times := make(map[string][]time.Time)
	for at, lines := range f.prints {
		for _, line := range lines {
			times[at.partition] = append(times[at.partition], line.at)
		}
	}
	for p, all := range times {
		slices.SortFunc(all, time.Time.Compare)
		for i := 1; i < len(all); i++ {
			if gap := all[i].Sub(all[i-1]); gap > longest {
				longest, partition = gap, p
			}
		}
	}
	return longest, partition
}
