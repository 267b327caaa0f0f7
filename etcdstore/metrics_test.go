package etcdstore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Claims are counted by partition, not by call.
func TestMetrics_ClaimOutcomes(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	group := harness.Group(t)
	a := startWithKeeper(t, client)
	b := startWithKeeper(t, client)

	// One owner wins three partitions, and another tries to claim two of them.
	claimAll(t, a, group, "a", harness.Partitions(3))
	won, err := b.Claim(harness.Context(t), group, "b", harness.Partitions(2), nil)
	require.NoError(t, err)
	require.Empty(t, won)

	require.Equal(t, 3, testkit.ReadMetrics(t, a.Metrics())[`tenure_claims_total{outcome="won"}`])
	require.Equal(t, 2, testkit.ReadMetrics(t, b.Metrics())[`tenure_claims_total{outcome="lost"}`])
}

// Each checkpoint is counted with its outcome, but only durable ones count toward the latency.
func TestMetrics_CheckpointOutcomes(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	group := harness.Group(t)
	a := startWithKeeper(t, client)
	b := startWithKeeper(t, client)
	won := claimAll(t, a, group, "a", harness.Partitions(3))

	// Three checkpoints succeed.
	for i, claim := range won {
		require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(int64(i))))
	}

	// One is rejected because its partition was stolen.
	take(t, b, "b", won[0])
	require.ErrorIs(t, won[0].Checkpoint(harness.Context(t), tenure.At(9)), tenure.ErrOwnershipLost)

	// One conflicts with a tool's.
	require.NoError(t, b.SetCheckpoint(harness.Context(t), atOf(group, "1", 9)))
	require.ErrorIs(t, won[1].Checkpoint(harness.Context(t), tenure.At(9)), tenure.ErrCheckpointConflict)

	// For a histogram, these values are the numbers of observations.
	values := testkit.ReadMetrics(t, a.Metrics())
	require.Equal(t, 3, values[`tenure_checkpoints_total{outcome="durable"}`])
	require.Equal(t, 1, values[`tenure_checkpoints_total{outcome="ownership_lost"}`])
	require.Equal(t, 1, values[`tenure_checkpoints_total{outcome="conflict"}`])
	require.Equal(t, 3, values["tenure_checkpoint_duration_seconds"])
	require.Equal(t, 5, values["tenure_checkpoint_batch_partitions"], "each checkpoint had its own request")
	require.Equal(t, 2, values["tenure_partitions_owned"], "the store keeps a partition after a conflict")
	require.Equal(t, 3, values[`tenure_claims_total{outcome="won"}`], "a checkpoint is no claim")
}

// A superseded checkpoint is never sent, but it counts as durable, because its caller is told so.
func TestMetrics_SupersededWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := d.own(t, "0")[0]

	// The network holds the first checkpoint, and the others queue behind it.
	const writes = 5
	d.cut()
	checkpoints := make([]*callInFlight, writes)
	for i := range checkpoints {
		checkpoints[i] = claim.beginCheckpoint(t, int64(i))
		claim.awaitSent(t, i)
	}

	// It recovers, and the last checkpoint supersedes all that were queued before it.
	d.deliverHeld()
	for _, checkpoint := range checkpoints {
		require.NoError(t, checkpoint.wait())
	}

	values := testkit.ReadMetrics(t, d.Metrics())
	require.Equal(t, writes, values[`tenure_checkpoints_total{outcome="durable"}`])
	require.Equal(t, writes-2, values["tenure_checkpoints_folded_total"])
	require.Equal(t, 2, values["tenure_checkpoint_batch_partitions"], "only the first and the last were sent")
}

// A program registers one collector for the store and its lease.
func TestMetrics_IncludeKeepers(t *testing.T) {
	t.Parallel()
	s := startWithKeeper(t, etcdtest.NewClient(t, etcdtest.Shared()))

	require.Equal(t, 1, testkit.ReadMetrics(t, s.Metrics())["tenure_lease_grants_total"])
}
