package etcdstore

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A former claim cannot write, even if the same owner reclaims the partition on the same lease. So the fence
// is the ModRevision of the ownership record.
func TestCheckpoint_RejectsZombieAfterABA(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	group := harness.Group(t)
	a := startWithKeeper(t, client)
	b := startWithKeeper(t, client)

	holds := func(compare clientv3.Cmp) bool {
		response, err := client.Txn(harness.Context(t)).If(compare).Commit()
		require.NoError(t, err)
		return response.Succeeded
	}

	// A owns the partition.
	zombie := claimAll(t, a, group, "a", []string{"0"})[0]
	require.NoError(t, zombie.Checkpoint(harness.Context(t), tenure.At(1)))
	found, err := client.Get(harness.Context(t), zombie.key)
	require.NoError(t, err)
	original := found.Kvs[0]

	// B steals it and makes progress. Then A steals it back.
	stolen := take(t, b, "b", zombie)[0]
	require.NoError(t, stolen.Checkpoint(harness.Context(t), tenure.At(20)))
	current := take(t, a, "a", stolen)[0]

	// The owner ID, the lease and the CreateRevision would all mistake the zombie for the owner.
	require.Equal(t, zombie.record.OwnerID, current.record.OwnerID)
	require.True(t, holds(clientv3.Compare(clientv3.LeaseValue(zombie.key), "=", original.Lease)))
	require.True(t, holds(clientv3.Compare(clientv3.CreateRevision(zombie.key), "=", original.CreateRevision)))

	// The ModRevision tells them apart.
	require.False(t, holds(clientv3.Compare(clientv3.ModRevision(zombie.key), "=", original.ModRevision)))
	require.False(t, holds(zombie.Fence()))
	require.True(t, holds(current.Fence()))

	// So only the current claim can write.
	require.ErrorIs(t, zombie.Checkpoint(harness.Context(t), tenure.At(2)), tenure.ErrOwnershipLost)
	require.NoError(t, current.Checkpoint(harness.Context(t), tenure.At(21)))
	numbers, _ := sequences(t, client, a, group)
	require.Equal(t, map[string]int64{"0": 21}, numbers)
}

// A checkpoint that is in flight during a restart is rejected by etcd, although its owner and its lease are the same.
// Otherwise it would move the checkpoint from which the new run has started.
func TestCheckpoint_InFlightIsFencedByRestart(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		first := t.own(s, "ann")
		require.NoError(t, first.Checkpoint(t.Context(), tenure.At(1)))

		// The network delays checkpoint 2, and the owner restarts at 1.
		late := s.delayCheckpointCopy(2)
		checkpoint := first.beginCheckpoint(t.T, 2)
		<-late.sent
		second := claimAll(t.T, s.Store, t.group, "ann", []string{"0"}, &ClaimOptions{Restart: true})[0]
		requireClaimStartsAt(t.T, second, 1)

		// The checkpoint arrives. The revision that it expects still holds, so only the fence can reject it.
		late.deliver()
		require.ErrorIs(t, checkpoint.wait(), tenure.ErrOwnershipLost)
		t.requirePosition(1)
	})
}
