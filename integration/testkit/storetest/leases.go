package storetest

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// leases are the rules for a process that dies or loses its lease. Each starts a third process for that.
var leases = []test{
	{name: "a dead owner's partitions become unowned, and its checkpoints remain", run: func(t *scope) {
		surviving := t.claim(t.a, "ann", "live")

		// A process owns two partitions, has relinquished a third, and has written a checkpoint.
		doomed := t.open(t.T)
		owned := t.win(doomed, t.ownerships("doomed", "0", "1", "2")...)
		require.NoError(t, t.update(doomed, "0", 7))
		t.winOne(doomed, as("", owned[1]))

		// It dies. All three records are deleted, and nothing else.
		t.kill(doomed)
		t.requireOwned(surviving)
		require.Equal(t, map[string]int64{"0": 7}, t.positions())

		// Another owner claims them, with an ETag from before or with none, and continues.
		t.winOne(t.b, as("bob", owned[0]))
		t.win(t.b, t.ownerships("bob", "1", "2")...)
		require.NoError(t, t.update(t.b, "0", 8))
	}},

	// A failed claim must not look like a lost one, nor a failed listing like an empty group.
	{name: "a store that cannot reach etcd returns errors", run: func(t *scope) {
		dead := t.open(t.T)
		owned := t.claim(dead, "ann", "0")
		t.kill(dead)

		won, err := dead.ClaimOwnership(t.briefContext(), []tenure.Ownership{owned})
		require.Error(t, err)
		require.Empty(t, won)

		_, err = dead.ListOwnership(t.briefContext(), t.group)
		require.Error(t, err)

		_, err = dead.ListCheckpoints(t.briefContext(), t.group)
		require.Error(t, err)

		require.Error(t, dead.UpdateCheckpoint(t.briefContext(), t.checkpoint("0", 1)))
		require.Empty(t, t.positions())
	}},

	{name: "after a lost lease, a store reclaims only the partitions that it still owned", run: func(t *scope) {
		store := t.open(t.T)
		owned := t.win(store, t.ownerships("ann", harness.Partitions(100)...)...)
		require.NoError(t, t.update(store, "99", 1))

		// One partition is stolen and one is relinquished. Then the lease is lost.
		stolen := t.winOne(t.b, as("bob", owned[0]))
		t.winOne(store, as("", owned[1]))
		kept := owned[2:]
		t.replaceLease(store)

		// The relinquished record is gone, and the stolen one is unchanged.
		listed := t.list(store, t.group)
		require.ElementsMatch(t, append(partitionsOf(kept), stolen.PartitionID), partitionsOf(listed))
		require.Equal(t, stolen.ETag, listed[0].ETag)
		require.Equal(t, "bob", listed[0].OwnerID)

		// All others have new records for the same owner, so they cannot be claimed as unowned.
		reclaimed := listed[1:]
		for i, before := range inOrder(kept) {
			require.NotEqual(t, before.ETag, reclaimed[i].ETag)
			require.Equal(t, "ann", reclaimed[i].OwnerID)
		}

		require.Empty(t, t.try(t.b, t.ownerships("bob", partitionsOf(kept)...)...))

		// The readers go on, and the next round renews the partitions.
		require.NoError(t, t.update(store, "99", 2))
		require.EqualValues(t, 2, t.positions()["99"])
		t.win(store, reclaimed...)
	}},
}

// briefContext returns a context for a call that cannot succeed.
func (t *scope) briefContext() context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	t.Cleanup(cancel)

	return ctx
}
