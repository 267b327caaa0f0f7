package etcdstore

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// What the owner writes is up to the owner. It may even move the checkpoint back.
func (t *rulesTest) checkpointLastCallWins() {
	claim := t.own(t.a, "ann", "0")[0]

	for _, sequence := range []int64{1, 2, 5, 3} {
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(sequence)))
		require.Equal(t, map[string]int64{"0": sequence}, t.positions())
	}
}

// Once a partition has a new owner, the checkpoint at which that owner has started is the former owner's last (G3).
func (t *rulesTest) checkpointRejectsFormerOwner() {
	ann := t.own(t.a, "ann", "0")[0]
	require.NoError(t, ann.Checkpoint(t.Context(), tenure.At(3)))

	// Bob steals the partition. Ann's checkpoint is rejected, and trying again does not help.
	bob := take(t.T, t.b, "bob", ann)[0]
	for range 2 {
		require.ErrorIs(t, ann.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
	}

	// Bob has started at what is still stored.
	start := requireClaimStartsAt(t.T, bob, 3)
	require.Equal(t, "ann", start.OwnerID)
	require.Equal(t, map[string]int64{"0": 3}, t.positions())
}

// The fence belongs to a claim, not to an owner. It stays closed when the partition returns to the same owner (G3).
func (t *rulesTest) checkpointRejectsFormerClaimOfSameOwner() {
	first := t.own(t.a, "ann", "0")[0]
	require.NoError(t, first.Checkpoint(t.Context(), tenure.At(3)))

	// Bob steals the partition. Ann learns that from a rejected checkpoint, and steals it back.
	second := take(t.T, t.b, "bob", first)[0]
	require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
	third := take(t.T, t.a, "ann", second)[0]

	// Only the latest claim can write.
	require.NoError(t, third.Checkpoint(t.Context(), tenure.At(6)))
	require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
	require.ErrorIs(t, second.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
	require.Equal(t, map[string]int64{"0": 6}, t.positions())
}

// If a tool has written the checkpoint, the owner's claim ends. Otherwise its next write would undo an operator's
// reset.
func (t *rulesTest) checkpointConflictsWithTool() {
	// Ann owns a partition without a checkpoint, and one with a checkpoint.
	owned := t.own(t.a, "ann", "none", "some")
	require.NoError(t, owned[1].Checkpoint(t.Context(), tenure.At(1)))

	// A tool sets both to 50.
	require.NoError(t, t.b.SetCheckpoint(t.Context(), atOf(t.group, "none", 50)))
	require.NoError(t, t.b.SetCheckpoint(t.Context(), atOf(t.group, "some", 50)))

	// Ann cannot overwrite that, even by trying again.
	for _, claim := range owned {
		for range 2 {
			require.ErrorIs(t, claim.Checkpoint(t.Context(), tenure.At(60)), tenure.ErrCheckpointConflict)
		}
		require.ErrorIs(t, claim.Err(), tenure.ErrCheckpointConflict)
	}
	require.Equal(t, map[string]int64{"none": 50, "some": 50}, t.positions())

	// She claims the partitions again, and resumes at the tool's checkpoint.
	for _, claim := range t.own(t.a, "ann", "none", "some") {
		requireClaimStartsAt(t.T, claim, 50)
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(51)))
	}
}

// A checkpoint needs a position, and if it names a partition, that must be the claim's.
func (t *rulesTest) checkpointValidatesPartitionAndPosition() {
	claim := t.own(t.a, "ann", "0")[0]
	require.NoError(t, claim.WriteCheckpoint(t.Context(), atOf(t.group, "0", 1)))

	otherGroup := t.group
	otherGroup.Stream = "invoices"
	for name, invalid := range map[string]tenure.Checkpoint{
		"another partition": atOf(t.group, "1", 1),
		"another group":     atOf(otherGroup, "0", 1),
		"no position":       {},
	} {
		require.ErrorIs(t, claim.WriteCheckpoint(t.Context(), invalid), tenure.ErrInvalidArgument, name)
	}
}

// Of a claim's queued checkpoints, the store sends only the newest. Every caller still gets the outcome.
func (t *rulesTest) checkpointConcurrentCallsAllReturn() {
	const callers = 64
	claim := t.own(t.a, "ann", "0")[0]
	checkpoint := func(i int) error { return claim.Checkpoint(t.Context(), tenure.At(int64(i))) }

	// While Ann owns the partition, all calls succeed.
	require.NoError(t, errors.Join(errorsOfConcurrentCalls(callers, checkpoint)...))

	// Once Bob has stolen it, all are rejected.
	take(t.T, t.b, "bob", claim)
	for _, err := range errorsOfConcurrentCalls(callers, checkpoint) {
		require.ErrorIs(t, err, tenure.ErrOwnershipLost)
	}
}

// A corrupt checkpoint is an error, not a missing checkpoint. An owner that started from its default position instead
// could miss events.
func (t *rulesTest) startReportsCorruptRecord() {
	t.put(record.KindCheckpoint, "0", "{")

	// The claim succeeds, but has no start. The error names the record.
	_, found, err := t.own(t.a, "ann", "0")[0].StartCheckpoint()
	require.False(t, found)
	var corrupt *tenure.RecordError
	require.ErrorAs(t, err, &corrupt)
	require.Equal(t, t.key(record.KindCheckpoint, "0"), corrupt.Key)

	// A listing does not hide it either.
	_, err = t.a.ListCheckpoints(t.Context(), t.group)
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
}

// requireClaimStartsAt requires that a claim has read a checkpoint with this sequence number, and returns it.
func requireClaimStartsAt(t *testing.T, claim *Claim, sequence int64) tenure.Checkpoint {
	t.Helper()
	start, found, err := claim.StartCheckpoint()
	require.NoError(t, err)
	require.True(t, found)
	require.Equal(t, sequence, start.Position.SequenceNumber())

	return start
}
