package control

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// Partition 1 had no owner to exclude, and another operator has pinned partition 0 since the release.
func TestUndo_ReleaseRemovesOnlyExclusions(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	store, err := groups.Open(client, "/tenure/v1", zap.NewNop())
	require.NoError(t, err)
	defer store.Close()

	group := tenure.NewGroup("orders", "billing")
	before := &groups.Snapshot{Group: group, Ownerships: map[string]tenure.Ownership{"0": {OwnerID: "a"}}}
	require.NoError(t, store.SetControl(t.Context(), group, groups.Exclude, groups.Control{OwnerID: "a"}, "0"))
	require.NoError(t, store.SetControl(t.Context(), group, groups.Pin, groups.Control{OwnerID: "b"}, "0"))

	require.NoError(t, Change{Action: "release", Names: []string{"0", "1"}}.Undo(t.Context(), store, before))

	after, err := store.ListGroups(t.Context())
	require.NoError(t, err)
	require.Len(t, after, 1)
	require.Empty(t, after[0].Controls.Excluded)
	require.Contains(t, after[0].Controls.Of(groups.Pin), "0")
}
