package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A group is deleted atomically, and only if it has no members or owners and has not changed since the snapshot.
func TestDeleteGroup_RequiresUnusedUnchangedGroup(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, nil, nil)
	other := group
	other.Name += "-2" // its keys share a prefix with the group's
	checkpoint := func(of tenure.Group, id string) {
		t.Helper()
		c := tenure.Checkpoint{Group: of, PartitionID: id, Position: tenure.At(7)}
		require.NoError(t, s.SetCheckpoint(harness.Context(t), c))
	}
	look := func() *Snapshot {
		t.Helper()
		mirror, err := s.Watch(harness.Context(t), group, &WatchOptions{Checkpoints: true})
		require.NoError(t, err)
		defer mirror.Close()
		return mirror.Snapshot()
	}
	checkpoint(group, "0")
	checkpoint(other, "0")
	require.NoError(t, s.AddPartitions(harness.Context(t), group, []string{"0", "1"}))

	member := startMember(t, client, 10*time.Second)
	presence := join(t, member, group, memberNamed("a", "1"))
	require.ErrorIs(t, s.DeleteGroup(harness.Context(t), look()), ErrGroupInUse, "it has a member")
	require.NoError(t, presence.Leave(harness.Context(t)))
	won := claimAll(t, member, harness.Claims(group, "a", []string{"0"}))
	require.ErrorIs(t, s.DeleteGroup(harness.Context(t), look()), ErrGroupInUse, "it has an owner")
	require.NoError(t, member.Release(harness.Context(t), won...))

	before := look()
	checkpoint(group, "1")
	require.ErrorIs(t, s.DeleteGroup(harness.Context(t), before), ErrGroupInUse, "somebody has written to it")
	require.Len(t, look().Checkpoints, 2, "nothing was deleted")

	require.NoError(t, s.DeleteGroup(harness.Context(t), look()))
	left, err := client.Get(harness.Context(t), s.Keys.Group(group), clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, left.Kvs)
	require.NoError(t, s.DeleteGroup(harness.Context(t), before), "it has gone")
	others, err := s.ListCheckpoints(harness.Context(t), other)
	require.NoError(t, err)
	require.Len(t, others, 1)
}
