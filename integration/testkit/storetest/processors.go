package storetest

import (
	"fmt"
	"sync"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

var processors = []test{
	{name: "an owner writes, over renewals", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		for n := range int64(5) {
			require.NoError(t, t.update(t.a, "0", n))
			require.Equal(t, map[string]int64{"0": n}, t.positions())
			owned = t.winOne(t.a, owned)
		}
		owned = t.winOne(t.a, as("", owned))
		require.NoError(t, t.update(t.a, "0", 7), "the last events before it was relinquished")
		t.winOne(t.a, as("ann", owned))
		require.NoError(t, t.update(t.a, "0", 8))
		require.Equal(t, map[string]int64{"0": 8}, t.positions())
	}},
	{name: "renewals do not disturb writes at the same time", run: func(t *scope) {
		const partitions, rounds = 8, 25
		owned := t.win(t.a, t.ownerships("ann", harness.Partitions(partitions)...)...)
		done := make(chan struct{})
		errs := make([]error, partitions)
		last := make([]int64, partitions)
		var writers sync.WaitGroup
		for i, p := range harness.Partitions(partitions) {
			writers.Go(func() {
				for n := int64(1); errs[i] == nil; n++ {
					select {
					case <-done:
						return
					default:
					}
					if errs[i] = t.update(t.a, p, n); errs[i] == nil {
						last[i] = n
					}
				}
			})
		}
		for range rounds {
			owned = t.win(t.a, owned...)
		}
		close(done)
		writers.Wait()
		for i, err := range errs {
			require.NoError(t, err)
			require.Equal(t, last[i], t.positions()[owned[i].PartitionID])
		}
	}},
	{name: "nothing is written once another owner has the partition", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))
		stolen := t.winOne(t.b, as("bob", owned))
		for range 2 {
			require.ErrorIs(t, t.update(t.a, "0", 2), tenure.ErrOwnershipLost)
			require.Equal(t, map[string]int64{"0": 1}, t.positions())
		}
		require.NoError(t, t.update(t.b, "0", 3))
		t.winOne(t.b, as("", stolen))
		require.ErrorIs(t, t.update(t.a, "0", 4), tenure.ErrOwnershipLost, "it is not the record that it last got")
		require.NoError(t, t.update(t.b, "0", 5))
		require.Equal(t, map[string]int64{"0": 5}, t.positions())
	}},
	{name: "nobody but the owner writes while there is one", run: func(t *scope) {
		require.NoError(t, t.update(t.b, "0", 1), "seeded")
		owned := t.claim(t.a, "ann", "0")
		require.ErrorIs(t, t.update(t.b, "0", 2), tenure.ErrOwnershipLost)
		t.winOne(t.a, as("", owned))
		require.Equal(t, map[string]int64{"0": 1}, t.positions())
		require.NoError(t, t.update(t.b, "0", 3), "a relinquished partition has no owner")
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},
	{name: "the last owner writes while the partition is unowned", run: func(t *scope) {
		t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))
		t.vanish("0")
		require.NoError(t, t.update(t.a, "0", 2))
		require.NoError(t, t.update(t.b, "0", 3), "one that never held it has no chain")
		require.ErrorIs(t, t.update(t.a, "0", 4), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},
	{name: "a write from outside is told once", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))
		t.put(checkpointKind, "0", position(50), false)
		t.winOne(t.a, owned)
		require.ErrorIs(t, t.update(t.a, "0", 2), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"0": 50}, t.positions())
		require.NoError(t, t.update(t.a, "0", 3))
		require.NoError(t, t.update(t.a, "0", 4))
		require.Equal(t, map[string]int64{"0": 4}, t.positions())
	}},
	{name: "the listing before the first write is where the owner starts", run: func(t *scope) {
		t.win(t.a, t.ownerships("ann", "listed", "unlisted", "written")...)
		require.NoError(t, t.update(t.a, "written", 1))
		t.put(checkpointKind, "listed", position(50), false)
		t.put(checkpointKind, "written", position(50), false)
		_, err := t.a.ListCheckpoints(t.Context(), t.group)
		require.NoError(t, err)
		t.put(checkpointKind, "unlisted", position(50), false)
		require.NoError(t, t.update(t.a, "listed", 51))
		require.ErrorIs(t, t.update(t.a, "unlisted", 51), tenure.ErrCheckpointConflict)
		require.ErrorIs(t, t.update(t.a, "written", 51), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"listed": 51, "unlisted": 50, "written": 50}, t.positions())
	}},
	{name: "a reader left over from an earlier tenure is refused", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 10))
		owned = t.winOne(t.b, as("bob", owned))
		require.NoError(t, t.update(t.b, "0", 20))
		owned = t.winOne(t.a, as("ann", owned))
		require.ErrorIs(t, t.update(t.a, "0", 15), tenure.ErrOwnershipLost)
		t.winOne(t.a, owned)
		require.ErrorIs(t, t.update(t.a, "0", 19), tenure.ErrOwnershipLost)
		require.Equal(t, map[string]int64{"0": 20}, t.positions())
		require.NoError(t, t.update(t.a, "0", 20))
		require.NoError(t, t.update(t.a, "0", 21))
		require.Equal(t, map[string]int64{"0": 21}, t.positions())
	}},
	{name: "an owner may go back behind what it wrote itself", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 10))
		require.NoError(t, t.update(t.a, "0", 5))
		owned = t.winOne(t.a, as("", owned))
		t.winOne(t.a, as("ann", owned))
		require.NoError(t, t.update(t.a, "0", 3))
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},
	{name: "a partition whose checkpoint cannot be read is granted to nobody", run: func(t *scope) {
		t.put(checkpointKind, "1", "{", false)
		claims := t.ownerships("ann", "0", "1", "2")
		for range 2 { // first the claim's own read shows it, then it is known
			won := t.try(t.a, claims...)
			require.NotContains(t, partitionsOf(won), "1")
			require.Equal(t, []string{"0", "2"}, partitionsOf(t.owned()), "it is released again")
			claims = t.ownerships("ann", "1", "3")[:1]
		}
		_, err := t.b.ListCheckpoints(t.Context(), t.group)
		require.NoError(t, err)
		require.Empty(t, t.try(t.b, t.ownerships("bob", "1")...))
		t.put(checkpointKind, "1", position(7), false)
		owned := t.winOne(t.b, t.ownerships("bob", "1")[0])
		require.NoError(t, t.update(t.b, "1", 8))
		t.winOne(t.a, as("ann", owned))
	}},
	{name: "an unreadable checkpoint hides no other", run: func(t *scope) {
		require.NoError(t, t.update(t.a, "0", 7))
		for i, value := range corruptCheckpoints {
			t.put(checkpointKind, fmt.Sprint("corrupt ", i), value, false)
		}
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
	}},
	{name: "an unreadable or leaseless ownership counts as relinquished", run: func(t *scope) {
		good := t.claim(t.a, "ann", "good")
		partitions := []string{"good"}
		for i, value := range corruptOwnerships {
			partition := fmt.Sprint("corrupt ", i)
			t.put(ownershipKind, partition, value, true)
			partitions = append(partitions, partition)
		}
		t.put(ownershipKind, "leaseless", leaselessOwnership, false)
		partitions = append(partitions, "leaseless")

		listed := t.list(t.b, t.group)
		require.ElementsMatch(t, partitions, partitionsOf(listed))
		for i, o := range listed {
			if o.PartitionID == good.PartitionID {
				require.Equal(t, good.OwnerID, o.OwnerID)
			} else {
				require.Empty(t, o.OwnerID, o.PartitionID)
				require.Empty(t, t.try(t.b, t.ownerships("bob", o.PartitionID)...), "there is a record")
			}
			require.NotEmpty(t, o.ETag)
			require.False(t, o.LastModifiedTime.IsZero())
			listed[i].OwnerID = "bob"
		}
		won := t.win(t.b, listed...)
		t.requireOwned(won...)
		for _, p := range partitions {
			require.NotZero(t, t.record(ownershipKind, p).Lease)
		}
	}},
}

// position returns a checkpoint's value as an external tool might write it.
func position(sequenceNumber int64) string {
	return fmt.Sprintf(`{"sequence_number": %d, "offset": "%d00"}`, sequenceNumber, sequenceNumber)
}
