package etcdstore

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// TestCheckpoint_RejectsZombieAfterABA moves a partition from A to B and back to A, and then writes under A's first
// claim.
func TestCheckpoint_RejectsZombieAfterABA(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	a, b := startWithKeeper(t, client), startWithKeeper(t, client)
	first := claimAll(t, a, group, "a", []string{"0"})[0]
	require.NoError(t, first.Checkpoint(harness.Context(t), tenure.At(1)))
	key := a.session.Keys.Key(group, record.KindOwnership, "0")
	resp, err := client.Get(harness.Context(t), key)
	require.NoError(t, err)
	before := resp.Kvs[0]
	taken := take(t, b, "b", first)[0]
	require.NoError(t, taken.Checkpoint(harness.Context(t), tenure.At(20)))
	again := take(t, a, "a", taken)[0]

	// Any fence other than the record's ModRevision would mistake the zombie for the owner.
	for _, fence := range []struct {
		name  string
		cmp   clientv3.Cmp
		holds bool
	}{
		{name: "lease", cmp: clientv3.Compare(clientv3.LeaseValue(key), "=", before.Lease), holds: true},
		{name: "created", cmp: clientv3.Compare(clientv3.CreateRevision(key), "=", before.CreateRevision), holds: true},
		{name: "ModRevision", cmp: clientv3.Compare(clientv3.ModRevision(key), "=", before.ModRevision), holds: false},
		{name: "Fence of the first ownership", cmp: first.Fence(), holds: false},
		{name: "Fence of the second", cmp: again.Fence(), holds: true},
	} {
		resp, err := client.Txn(harness.Context(t)).If(fence.cmp).Commit()
		require.NoError(t, err)
		require.Equal(t, fence.holds, resp.Succeeded, fence.name)
	}
	require.Equal(t, first.record.OwnerID, again.record.OwnerID, "the owner's name is the same, too")

	require.ErrorIs(t, first.Checkpoint(harness.Context(t), tenure.At(2)), tenure.ErrOwnershipLost)
	require.NoError(t, again.Checkpoint(harness.Context(t), tenure.At(21)))
	numbers, _ := sequences(t, client, a, group)
	require.Equal(t, map[string]int64{"0": 21}, numbers)
}
