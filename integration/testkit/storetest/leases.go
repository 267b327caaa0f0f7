package storetest

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

var leases = []test{
	{name: "the partitions of a dead owner are free, its checkpoints remain", run: func(t *scope) {
		doomed := t.open(t.T)
		owned := t.win(t.a, t.ownerships("ann", "live")...)
		gone := t.win(doomed, t.ownerships("doomed", "0", "1", "2")...)
		require.NoError(t, t.update(doomed, "0", 7))
		gone[1] = t.winOne(doomed, as("", gone[1]))
		t.kill(doomed)
		t.requireOwned(owned...)
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
		won := t.try(t.b, as("bob", gone[0]))
		require.Len(t, won, 1)
		t.win(t.b, t.ownerships("bob", "1", "2")...)
		require.NoError(t, t.update(t.b, "0", 8))
	}},
	{name: "a store cut off from its backend says so", run: func(t *scope) {
		dead := t.open(t.T)
		owned := t.claim(dead, "ann", "0")
		t.kill(dead)
		soon := func() context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			t.Cleanup(cancel)
			return ctx
		}
		won, err := dead.ClaimOwnership(soon(), []tenure.Ownership{owned})
		require.Error(t, err, "a failure is not a loss")
		require.Empty(t, won)
		_, err = dead.ListOwnership(soon(), t.group)
		require.Error(t, err)
		_, err = dead.ListCheckpoints(soon(), t.group)
		require.Error(t, err)
		require.Error(t, dead.UpdateCheckpoint(soon(), t.checkpoint("0", 1)))
		require.Empty(t, t.positions())
	}},
	{name: "only held partitions survive a lost lease", run: func(t *scope) {
		store := t.open(t.T)
		held := t.win(store, t.ownerships("ann", harness.Partitions(100)...)...)
		require.NoError(t, t.update(store, "99", 1))
		stolen := t.winOne(t.b, as("bob", held[0]))
		t.winOne(store, as("", held[1]))
		kept := held[2:]

		t.replaceLease(store)
		listed := t.list(store, t.group)
		require.ElementsMatch(t, append(partitionsOf(kept), stolen.PartitionID), partitionsOf(listed))
		before := make(map[string]string, len(held))
		for _, o := range held {
			before[o.PartitionID] = o.ETag
		}
		var mine []tenure.Ownership
		for _, o := range listed {
			if o.PartitionID == stolen.PartitionID {
				require.Equal(t, stolen.ETag, o.ETag)
				require.Equal(t, "bob", o.OwnerID)
				continue
			}
			require.NotEqual(t, before[o.PartitionID], o.ETag)
			require.Equal(t, "ann", o.OwnerID)
			mine = append(mine, o)
		}
		require.Empty(t, t.try(t.b, t.ownerships("bob", partitionsOf(kept)...)...))
		require.NoError(t, t.update(store, "99", 2))
		require.EqualValues(t, 2, t.positions()["99"])
		t.win(store, mine...)
	}},
}
