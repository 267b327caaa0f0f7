package groups

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

const trackedGroup = "/tenure/local/orders/billing/"

func newTestTracker() *Tracker {
	return NewTracker(record.Keys{Prefix: "/tenure"}, tenure.NewGroup("orders", "billing"))
}

func trackedRecord(name, value string, revision int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte(trackedGroup + name), Value: []byte(value), ModRevision: revision, Version: 1}
}

func TestTracker_LeavesEarlierSnapshotsAlone(t *testing.T) {
	t.Parallel()

	tracker := newTestTracker()
	tracker.Put(trackedRecord("checkpoint/changed", `{"sequence_number":1}`, 1))
	tracker.Put(trackedRecord("checkpoint/deleted", `{"sequence_number":1}`, 1))
	tracker.Put(trackedRecord("checkpoint/same", `{"sequence_number":1}`, 1))
	before := tracker.Snapshot()

	tracker.Put(trackedRecord("checkpoint/changed", `{"sequence_number":2}`, 2))
	tracker.Put(trackedRecord("control/pause/same", `{}`, 2))
	tracker.Delete(trackedGroup + "checkpoint/deleted")
	after := tracker.Snapshot()

	require.Equal(t, 3, before.Checkpoints.Len())
	require.Equal(t, tenure.At(1), before.Checkpoints.Get("changed").Position)
	require.Empty(t, before.Controls.Paused)

	require.Equal(t, tenure.At(2), after.Checkpoints.Get("changed").Position)
	require.Equal(t, []string{"changed", "deleted"}, slices.Sorted(after.Checkpoints.ChangedSince(before.Checkpoints)))
}

func TestTracker_ListingReplacesOnlyWhatDiffers(t *testing.T) {
	t.Parallel()

	tracker := newTestTracker()
	tracker.Put(trackedRecord("checkpoint/gone", `{"sequence_number":1}`, 1))
	tracker.Put(trackedRecord("checkpoint/restored", `{"sequence_number":1}`, 2))
	tracker.Put(trackedRecord("checkpoint/same", `{"sequence_number":1}`, 3))
	before := tracker.Snapshot()

	// etcd was restored from a backup, and has used revision 2 for another value.
	tracker.BeginListing()
	tracker.Put(trackedRecord("checkpoint/restored", `{"sequence_number":7}`, 2))
	tracker.Put(trackedRecord("checkpoint/same", `{"sequence_number":1}`, 3))
	tracker.EndListing()
	after := tracker.Snapshot()

	require.Equal(t, tenure.At(7), after.Checkpoints.Get("restored").Position)
	require.Equal(t, []string{"gone", "restored"}, slices.Sorted(after.Checkpoints.ChangedSince(before.Checkpoints)))
}
