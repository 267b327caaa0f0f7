package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
)

// TestRemovePartitions_RemovesOnlyUnowned removes partitions that the stream no longer has from the list.
func TestRemovePartitions_RemovesOnlyUnowned(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	group := harness.Group(t)
	s := startMember(t, client)
	require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(200)))
	won := claimAll(t, s, harness.Claims(group, "a", []string{"7", "8"}))
	before := revisionNow(t, client)
	err := RemovePartitions(harness.Context(t), s.Store, group, []string{"6", "7"})
	require.ErrorIs(t, err, groups.ErrOwned)
	require.ErrorContains(t, err, `"7" by "a"`)
	require.Equal(t, before, revisionNow(t, client))

	require.NoError(t, s.Release(harness.Context(t), won[0]))
	relinquished := recordsOf(won[1:])
	relinquished[0].OwnerID = "" // a record without an owner
	claimAll(t, s, relinquished)
	require.NoError(t, RemovePartitions(harness.Context(t), s.Store, group, harness.Partitions(199)))
	mirror, err := Watch(harness.Context(t), s.Store, group, nil)
	require.NoError(t, err)
	require.Equal(t, []string{"199"}, mirror.Snapshot().Controls.Partitions)
	before = revisionNow(t, client)
	require.NoError(t, RemovePartitions(harness.Context(t), s.Store, group, []string{"7", "never there"}))
	require.Equal(t, before, revisionNow(t, client))
	require.ErrorIs(t, RemovePartitions(harness.Context(t), s.Store, group, []string{""}), tenure.ErrInvalidArgument)
}
