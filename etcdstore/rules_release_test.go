package etcdstore

import (
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// The last checkpoint, the caller's operations and the release are one transaction, so that a planned move repeats
// nothing (G5).
func (t *rulesTest) releaseWritesLastCheckpointAtomically() {
	claim := t.own(t.a, "ann", "0")[0]

	// The checkpoint and the effect are written at the same revision.
	require.NoError(t, claim.ReleaseWithCheckpoint(t.Context(), at(7), clientv3.OpPut(t.effectKey(), "")))
	require.Equal(t, t.modRevision(t.key(record.KindCheckpoint, "0")), t.modRevision(t.effectKey()))

	// The claim has ended, so that checkpoint stays the last.
	require.ErrorIs(t, claim.Err(), tenure.ErrOwnershipLost)
	require.ErrorIs(t, claim.Checkpoint(t.Context(), tenure.At(8)), tenure.ErrOwnershipLost)

	// The partition is unowned, and its next owner resumes there.
	requireClaimStartsAt(t.T, t.own(t.b, "bob", "0")[0], 7)
}

// A caller's operations are applied with a checkpoint. Without one, the call fails and releases nothing.
func (t *rulesTest) releaseRejectsOperationsWithoutPosition() {
	claim := t.own(t.a, "ann", "0")[0]
	effect := clientv3.OpPut(t.effectKey(), "")

	require.ErrorIs(t, claim.Release(t.Context(), tenure.Position{}, effect), tenure.ErrInvalidArgument)

	// The claim is still valid, so the correct call succeeds.
	require.NoError(t, claim.ReleaseWithCheckpoint(t.Context(), at(7), effect))
}

// A partition is released even if its last checkpoint is rejected. Otherwise it would keep an owner that has stopped.
func (t *rulesTest) releaseHappensIfCheckpointIsRejected() {
	owned := t.own(t.a, "ann", "0", "1", "2")

	// The first checkpoint conflicts with a tool's.
	require.NoError(t, t.b.SetCheckpoint(t.Context(), atOf(t.group, "0", 50)))
	require.ErrorIs(t, owned[0].ReleaseWithCheckpoint(t.Context(), at(7)), tenure.ErrCheckpointConflict)

	// The second depends on a compare that fails.
	never := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("/never"), ">", 0)}, nil, nil)
	require.ErrorIs(t, owned[1].ReleaseWithCheckpoint(t.Context(), at(7), never), tenure.ErrCompareFailed)

	// The third has no position.
	require.ErrorIs(t, owned[2].ReleaseWithCheckpoint(t.Context(), tenure.Checkpoint{}), tenure.ErrInvalidArgument)

	// All three partitions are unowned, and none of those checkpoints was written.
	t.own(t.b, "bob", "0", "1", "2")
	require.Equal(t, map[string]int64{"0": 50}, t.positions())
}

// A release deletes only the records of the given claims. It ignores a partition that has another owner by now.
func (t *rulesTest) releaseLeavesOtherOwnersRecords() {
	// Ann owns 200 partitions, and Bob steals the first 50.
	owned := t.own(t.a, "ann", harness.Partitions(200)...)
	stolen := take(t.T, t.b, "bob", owned[:50]...)

	// Ann releases the first 150. Releasing them again, or releasing none, does nothing.
	for range 2 {
		require.NoError(t, t.a.Release(t.Context(), owned[:150]...))
	}
	require.NoError(t, t.a.Release(t.Context()))

	// Bob can claim the 100 that were still Ann's. etcd confirms his 50 claims, so their records are unchanged.
	require.Len(t, kept(t.b, t.group), len(stolen))
	again := t.own(t.b, "bob", harness.Partitions(150)...)
	for i, claim := range stolen {
		require.Same(t, claim, again[i])
	}

	// The last 50 are still Ann's.
	t.own(t.a, "ann", idsOf(owned[150:])...)
}
