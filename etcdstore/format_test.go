package etcdstore_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

const (
	laterKind       = `{"kind":"stream","format":2}`
	laterCheckpoint = `{"sequence_number":5,"holes":"3,4","format":2}`
)

// putLater writes a record of the processor's group, as a later version would.
func (p *processor) putLater(name, value string) {
	p.t.Helper()

	_, err := p.process.Client.Put(p.t.Context(), p.process.Store.Session().Keys.Group(p.group)+name, value)
	require.NoError(p.t, err)
}

// valueOf returns a record of the processor's group, or "" if there is none.
func (p *processor) valueOf(name string) string {
	p.t.Helper()

	found, err := p.process.Store.Session().Txn.Record(p.t.Context(), p.process.Store.Session().Keys.Group(p.group)+name)
	require.NoError(p.t, err)

	return string(found.GetValue())
}

func TestLaterFormat_CheckpointIsNeverReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")
		ctx, store := t.Context(), p.process.Store
		p.putLater("checkpoint/0", laterCheckpoint)

		// Neither a tool nor a client without a claim can replace it.
		next := tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(9)}
		require.ErrorIs(t, store.SetCheckpoint(ctx, next), tenure.ErrLaterFormat)
		require.ErrorIs(t, p.UpdateCheckpoint(ctx, next), tenure.ErrLaterFormat)

		// Nor can an owner, which could repair a corrupt checkpoint.
		claims, err := store.Claim(ctx, p.group, "a", []string{"0"}, nil)
		require.NoError(t, err)

		_, err = claims[0].Start()
		require.ErrorIs(t, err, tenure.ErrLaterFormat)
		require.ErrorIs(t, claims[0].Checkpoint(ctx, tenure.At(9)), tenure.ErrLaterFormat)
		require.ErrorIs(t, claims[0].Release(ctx, tenure.At(9)), tenure.ErrLaterFormat)

		require.JSONEq(t, laterCheckpoint, p.valueOf("checkpoint/0"))
		require.Empty(t, p.valueOf("ownership/0"))
	})
}

func TestLaterFormat_CheckpointThatAppearsUnderOwnerIsNotReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")
		p.claim()
		p.listCheckpoints()

		// A later version's command resets the partition. The store claims it again after each conflict.
		p.putLater("checkpoint/0", laterCheckpoint)
		for sequenceNumber := range int64(3) {
			next := tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(sequenceNumber)}
			require.Error(t, p.UpdateCheckpoint(t.Context(), next))
		}

		require.JSONEq(t, laterCheckpoint, p.valueOf("checkpoint/0"))
	})
}

func TestLaterFormat_ProcessorContinuesWithOtherPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")
		p.putLater("checkpoint/1", laterCheckpoint)

		// A client without claims might read partition 1 from whatever position is listed.
		_, err := p.ListCheckpoints(t.Context(), p.group)
		require.ErrorIs(t, err, tenure.ErrLaterFormat)

		// A Processor gets only partition 0, and can open it.
		won, err := p.ClaimOwnership(t.Context(), harness.Claims(p.group, "a", []string{"0", "1"}))
		require.NoError(t, err)
		require.Len(t, won, 1)
		require.Equal(t, "0", won[0].PartitionID)
		p.listCheckpoints()
	})
}

func TestLaterFormat_KindKeepsStoresOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")
		ctx, store := t.Context(), p.process.Store
		p.putLater("control/kind", laterKind)

		_, err := p.ListOwnership(ctx, p.group)
		require.ErrorIs(t, err, tenure.ErrLaterFormat)

		_, err = p.ListCheckpoints(ctx, p.group)
		require.ErrorIs(t, err, tenure.ErrLaterFormat)

		won, err := p.ClaimOwnership(ctx, harness.Claims(p.group, "a", []string{"0"}))
		require.ErrorIs(t, err, tenure.ErrLaterFormat)
		require.Empty(t, won)

		next := tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(9)}
		require.ErrorIs(t, p.UpdateCheckpoint(ctx, next), tenure.ErrLaterFormat)
		require.ErrorIs(t, store.SetCheckpoint(ctx, next), tenure.ErrLaterFormat)

		require.Empty(t, p.valueOf("ownership/0"))
		require.Empty(t, p.valueOf("checkpoint/0"))
	})
}

// Only one claim of a call reads the kind. It may lose, and the others may need several requests.
func TestLaterFormat_KindRefusesAllClaimsOfCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		later, p := f.start("later"), f.start("a")
		owned := later.claim()
		p.putLater("control/kind", laterKind)

		claims, err := p.process.Store.Claim(t.Context(), p.group, "a", harness.Partitions(200), nil)
		require.ErrorIs(t, err, tenure.ErrLaterFormat)
		require.Empty(t, claims)

		left, err := p.process.Store.ListOwnership(t.Context(), p.group)
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, owned.ETag, left[0].ETag)
	})
}

func TestLaterFormat_KindEndsRunningProcessorAtItsRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")
		owned := p.claim()
		p.putLater("control/kind", laterKind)

		_, err := p.ClaimOwnership(t.Context(), []tenure.Ownership{owned})

		require.ErrorIs(t, err, tenure.ErrLaterFormat)
		require.Empty(t, p.valueOf("ownership/0"))
	})
}
