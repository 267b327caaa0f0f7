package groups

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// firstRecords returns the records that start a group of n partitions.
func firstRecords(since *Snapshot, n int) (all []PartitionRecords) {
	at := tenure.At(1 << 40).WithOffset("140737488355328").WithGeneration("2026-05-01T12:00:00.123Z")
	for _, id := range harness.Partitions(n) {
		all = append(all, since.RecordsAfter(tenure.Checkpoint{Group: since.Group, PartitionID: id, Position: at}))
	}

	return all
}

func TestStart_WritesLargeGroupAtOneRevision(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ctx := harness.Context(t)

	since, err := d.Read(ctx, d.group)
	require.NoError(t, err)
	require.NoError(t, d.Start(ctx, since, firstRecords(since, 2000)))

	stored, _, err := d.ListKeys(ctx, d.group)
	require.NoError(t, err)
	require.Len(t, stored, 2000+1, "the checkpoints and the list")

	for _, kv := range stored {
		require.Equal(t, stored[0].ModRevision, kv.ModRevision)
	}
}

func TestStart_RejectsGroupThatHasStarted(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ctx := harness.Context(t)

	// A gateway lists the group's partitions after our snapshot. It has claimed none of those that we write.
	since, err := d.Read(ctx, d.group)
	require.NoError(t, err)
	require.NoError(t, d.AddPartitions(ctx, d.group, []string{"0"}))
	require.ErrorIs(t, d.Start(ctx, since, firstRecords(since, 2)), tenure.ErrCheckpointConflict)

	// A current snapshot does not help.
	now, err := d.Read(ctx, d.group)
	require.NoError(t, err)
	require.Zero(t, now.Checkpoints.Len())
	require.ErrorIs(t, d.Start(ctx, now, firstRecords(now, 2)), tenure.ErrCheckpointConflict)
}

func TestStart_RecognizesItsFirstCopy(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ctx := harness.Context(t)

	since, err := d.Read(ctx, d.group)
	require.NoError(t, err)

	// etcd applies the transaction, but its response is lost.
	d.road.Proxy.CutToClient()
	started := make(chan error, 1)
	go func() { started <- d.Start(ctx, since, firstRecords(since, 2)) }()

	key := d.Store.Session.Keys.Key(d.group, record.KindCheckpoint, "1")
	awaitRecord(t, d.direct, key, func(kv *mvccpb.KeyValue) bool { return kv != nil })
	d.road.LoseConnection()

	require.NoError(t, <-started)
	require.EqualValues(t, 1, recordAt(t, d.direct, key).Version)
}
