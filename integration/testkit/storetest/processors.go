package storetest

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// processors are the rules of the fence. Blob storage has none: there, any process can overwrite any checkpoint.
var processors = []test{
	// Each claim changes the ETag, but the Processor's reader stays open.
	{name: "an owner's reader outlives its claims", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")

		// Checkpoints alternate with renewals.
		for n := range int64(5) {
			require.NoError(t, t.update(t.a, "0", n))
			require.Equal(t, map[string]int64{"0": n}, t.positions())
			owned = t.winOne(t.a, owned)
		}

		// The Processor relinquishes the partition while the program is still handling its last events.
		relinquished := t.winOne(t.a, as("", owned))
		require.NoError(t, t.update(t.a, "0", 7))

		// It claims the partition again.
		t.winOne(t.a, as("ann", relinquished))
		require.NoError(t, t.update(t.a, "0", 8))
		require.Equal(t, map[string]int64{"0": 8}, t.positions())
	}},

	// A renewal replaces the claim under which a checkpoint is in flight.
	{name: "renewals do not fail concurrent checkpoints", run: func(t *scope) {
		ids := harness.Partitions(8)
		owned := t.win(t.a, t.ownerships("ann", ids...)...)

		stopReaders := t.startReaders(ids)
		for range 25 {
			owned = t.win(t.a, owned...)
		}

		last, err := stopReaders()
		require.NoError(t, err)
		require.Equal(t, last, t.positions())
	}},

	{name: "a former owner is fenced once there has been another", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))

		// After a steal, only the new owner writes. The former one is rejected, and not only once.
		stolen := t.winOne(t.b, as("bob", owned))
		for range 2 {
			require.ErrorIs(t, t.update(t.a, "0", 2), tenure.ErrOwnershipLost)
			require.Equal(t, map[string]int64{"0": 1}, t.positions())
		}

		require.NoError(t, t.update(t.b, "0", 3))

		// That still holds after the new owner has relinquished the partition.
		t.winOne(t.b, as("", stolen))
		require.ErrorIs(t, t.update(t.a, "0", 4), tenure.ErrOwnershipLost)
		require.NoError(t, t.update(t.b, "0", 5))
		require.Equal(t, map[string]int64{"0": 5}, t.positions())
	}},

	{name: "a process without a claim writes only while the partition is unowned", run: func(t *scope) {
		// It sets the start position.
		require.NoError(t, t.update(t.b, "0", 1))

		// It is rejected while the partition has an owner.
		owned := t.claim(t.a, "ann", "0")
		require.ErrorIs(t, t.update(t.b, "0", 2), tenure.ErrOwnershipLost)

		// A relinquished partition has none.
		t.winOne(t.a, as("", owned))
		require.Equal(t, map[string]int64{"0": 1}, t.positions())
		require.NoError(t, t.update(t.b, "0", 3))
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},

	// That spares the next owner from repeating its last events.
	{name: "the last owner writes while the partition is unowned", run: func(t *scope) {
		t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))

		// Its record is deleted, and its reader goes on.
		t.deleteOwnership("0")
		require.NoError(t, t.update(t.a, "0", 2))

		// A process that has never owned the partition sets its position. The reader must not silently overwrite that.
		require.NoError(t, t.update(t.b, "0", 3))
		require.ErrorIs(t, t.update(t.a, "0", 4), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},

	{name: "a tool's checkpoint causes one conflict", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 1))

		// A tool writes under the open reader. A renewal does not hide that.
		t.put(checkpointKind, "0", position(50))
		t.winOne(t.a, owned)
		require.ErrorIs(t, t.update(t.a, "0", 2), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"0": 50}, t.positions())

		// The program has been told. What it writes next is up to it, because a tool's checkpoint sets no floor.
		require.NoError(t, t.update(t.a, "0", 3))
		require.NoError(t, t.update(t.a, "0", 4))
		require.Equal(t, map[string]int64{"0": 4}, t.positions())
	}},

	{name: "a reader starts at the listing before its first checkpoint", run: func(t *scope) {
		t.win(t.a, t.ownerships("ann", "listed", "unlisted", "written")...)
		require.NoError(t, t.update(t.a, "written", 1))

		// A tool writes two checkpoints before the owner's listing, and one after it.
		t.put(checkpointKind, "listed", position(50))
		t.put(checkpointKind, "written", position(50))
		_, err := t.a.ListCheckpoints(t.Context(), t.group)
		require.NoError(t, err)
		t.put(checkpointKind, "unlisted", position(50))

		// Only the first reader knows of the tool's checkpoint. The second started too early, and the third was open.
		require.NoError(t, t.update(t.a, "listed", 51))
		require.ErrorIs(t, t.update(t.a, "unlisted", 51), tenure.ErrCheckpointConflict)
		require.ErrorIs(t, t.update(t.a, "written", 51), tenure.ErrCheckpointConflict)
		require.Equal(t, map[string]int64{"listed": 51, "unlisted": 50, "written": 50}, t.positions())
	}},

	// The SDKs do not close the reader of a lost partition.
	{name: "a reader from an earlier ownership cannot move the checkpoint back", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 10))

		// Another owner advances the partition, and the first one steals it back.
		owned = t.winOne(t.b, as("bob", owned))
		require.NoError(t, t.update(t.b, "0", 20))
		owned = t.winOne(t.a, as("ann", owned))

		// Checkpoints below the other owner's are rejected, even after a renewal.
		require.ErrorIs(t, t.update(t.a, "0", 15), tenure.ErrOwnershipLost)
		t.winOne(t.a, owned)
		require.ErrorIs(t, t.update(t.a, "0", 19), tenure.ErrOwnershipLost)
		require.Equal(t, map[string]int64{"0": 20}, t.positions())

		// From there on, they are accepted.
		require.NoError(t, t.update(t.a, "0", 20))
		require.NoError(t, t.update(t.a, "0", 21))
		require.Equal(t, map[string]int64{"0": 21}, t.positions())
	}},

	{name: "an owner may move its own checkpoint back", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 10))
		require.NoError(t, t.update(t.a, "0", 5))

		// It may do so in its next ownership too, because no other owner came in between.
		relinquished := t.winOne(t.a, as("", owned))
		t.winOne(t.a, as("ann", relinquished))
		require.NoError(t, t.update(t.a, "0", 3))
		require.Equal(t, map[string]int64{"0": 3}, t.positions())
	}},
}

// startReaders writes ascending checkpoints to each partition through the first store, at least one each. stop ends
// that, and returns the last sequence number of each partition.
func (t *scope) startReaders(ids []string) (stop func() (map[string]int64, error)) {
	var isStopped atomic.Bool
	var readers sync.WaitGroup
	written := make([]int64, len(ids))
	errs := make([]error, len(ids))

	for i, id := range ids {
		readers.Go(func() {
			for {
				written[i]++
				errs[i] = t.update(t.a, id, written[i])
				if errs[i] != nil || isStopped.Load() {
					return
				}
			}
		})
	}

	return func() (map[string]int64, error) {
		isStopped.Store(true)
		readers.Wait()

		last := make(map[string]int64, len(ids))
		for i, id := range ids {
			last[id] = written[i]
		}

		return last, errors.Join(errs...)
	}
}

// position returns a checkpoint's value as an external tool might write it.
func position(sequenceNumber int64) string {
	return fmt.Sprintf(`{"sequence_number": %d, "offset": "%d00"}`, sequenceNumber, sequenceNumber)
}
