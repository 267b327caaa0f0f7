package edit_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

var request = edit.Request{Partition: "0", Operator: "ann", ID: "new"}

// full returns a checkpoint in which every field is set. Each test changes those that its edit names.
func full() tenure.Checkpoint {
	return tenure.Checkpoint{
		Group: tenure.NewGroup("orders", "billing"), PartitionID: "0", OwnerID: "ann",
		Position: tenure.At(41).WithOffset("4100").WithGeneration("g"),
		State: tenure.CheckpointState{
			Finished: true,
			Ahead:    ahead(41, seqset.Range{From: 45, To: 60}),
			Retries:  "43,attempts=2 62,attempts=1,due=2026-03-01T13:34:56.789Z",
			Skips:    3,
			Ledger:   "record=shop applied=0,42,0",
			Forget:   "id=old truncated=70 reapply=55",
			Reset:    true,
			Arrivals: new(int64(600)),
		},
	}
}

func ahead(position int64, handled ...seqset.Range) string {
	return seqset.Encode(position, 0, handled)
}

func snapshotOf(c tenure.Checkpoint) *groups.Snapshot {
	return &groups.Snapshot{Group: c.Group, Checkpoints: groups.TableOf(map[string]tenure.Checkpoint{"0": c})}
}

func TestSkip_ChangesOnlyList(t *testing.T) {
	t.Parallel()

	got, skipped, err := edit.Skip(snapshotOf(full()), request, 44)
	require.NoError(t, err)

	want := full()
	want.State.Ahead = ahead(41, seqset.Range{From: 44, To: 60})
	require.Equal(t, want, got)
	require.Equal(t, "g", skipped.Stream)
}

func TestTruncate_CutsListAndRetries(t *testing.T) {
	t.Parallel()

	got, err := edit.Truncate(snapshotOf(full()), request, 50)
	require.NoError(t, err)

	want := full()
	want.State.Ahead = ahead(41, seqset.Range{From: 45, To: 50})
	want.State.Retries = "43,attempts=2"
	want.State.Forget = "id=new truncated=50 reapply=55"
	require.Equal(t, want, got)
}

func TestTruncate_MovesPositionBack(t *testing.T) {
	t.Parallel()

	got, err := edit.Truncate(snapshotOf(full()), request, 19)
	require.NoError(t, err)

	want := full()
	want.Position = tenure.At(19).WithGeneration("g")
	want.State.Ahead = ""
	want.State.Retries = ""
	want.State.Forget = "id=new truncated=19 reapply=55"
	require.Equal(t, want, got)
}

func TestReset_KeepsSummaryAndTruncation(t *testing.T) {
	t.Parallel()
	stored := full()
	stored.State.Reset = false

	got, err := edit.Reset(snapshotOf(stored), request, tenure.At(7), false)
	require.NoError(t, err)

	want := full()
	want.Position = tenure.At(7).WithGeneration("g")
	want.State = tenure.CheckpointState{
		Ledger: stored.State.Ledger, Forget: "id=new truncated=70", Reset: true, Arrivals: stored.State.Arrivals,
	}
	require.Equal(t, want, got)
}

// A command that fails halfway through the partitions is run again, and must find the finished ones unchanged.
func TestReset_IsIdempotent(t *testing.T) {
	t.Parallel()

	first, err := edit.Reset(snapshotOf(full()), request, tenure.Earliest(), true)
	require.NoError(t, err)
	require.Equal(t, "id=new truncated=70 reapply=-1", first.State.Forget)

	second, err := edit.Reset(snapshotOf(first), edit.NewRequest("0", "ann"), tenure.Earliest(), true)
	require.NoError(t, err)
	require.Equal(t, first, second)
}

func TestRetry_EndsOnlyDelays(t *testing.T) {
	t.Parallel()

	got, wasDelayed := edit.Retry(snapshotOf(full()), request, 0)
	require.True(t, wasDelayed)

	want := full()
	want.State.Retries = "43,attempts=2 62,attempts=1"
	require.Equal(t, want, got)
}

func TestRetry_AllowsSkipsOnlyInSeries(t *testing.T) {
	t.Parallel()

	// Three events are skipped. The second command replaces the allowance of the first.
	first, _ := edit.Retry(snapshotOf(full()), request, 100)
	second, isEdited := edit.Retry(snapshotOf(first), request, 40)
	require.True(t, isEdited)
	require.Equal(t, 3, second.State.Skips)
	require.Equal(t, 43, second.State.SkipLimit)

	// A reset ends the series, and its allowance.
	reset, err := edit.Reset(snapshotOf(second), request, tenure.At(7), false)
	require.NoError(t, err)

	after, isEdited := edit.Retry(snapshotOf(reset), request, 40)
	require.False(t, isEdited)
	require.Zero(t, after.State.SkipLimit)
}
