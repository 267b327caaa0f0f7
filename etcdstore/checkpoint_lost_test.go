package etcdstore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestCheckpoint_BlamesNoOperatorForEmptyEtcd(t *testing.T) {
	simulate(t, 1, func(t *simulation) {
		empty := t.etcd.Snapshot()
		alice := t.start()
		claim := t.own(alice, "alice")
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(1)))

		// A checkpoint reaches the empty etcd before a renewal does.
		t.etcd.RestoreWithBump(empty, 0)
		err := claim.Checkpoint(t.Context(), tenure.At(2))

		require.ErrorIs(t, err, tenure.ErrOwnershipLost)
		require.ErrorContains(t, err, "etcd has lost data")

		// The store still has the checkpoint to put back.
		require.Len(t, alice.lastCheckpoints(), 1)
	})
}

func TestCheckpoint_AdoptsNothingFromClaimWithSameRevision(t *testing.T) {
	simulate(t, 1, func(t *simulation) {
		empty := t.etcd.Snapshot()
		alice := t.start()
		claim := t.own(alice, "alice")
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(1)))
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(2)))
		before := alice.lastCheckpoints()

		// Bob is first on the empty etcd, and starts at the latest event.
		t.etcd.RestoreWithBump(empty, 0)
		other := t.own(t.start(), "bob")
		require.Equal(t, claim.revision, other.revision)
		require.NoError(t, other.Checkpoint(t.Context(), tenure.At(60)))

		require.ErrorContains(t, claim.Checkpoint(t.Context(), tenure.At(3)), "etcd has lost data")
		require.Equal(t, before, alice.lastCheckpoints())
	})
}
