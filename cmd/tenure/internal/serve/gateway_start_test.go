package serve

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// This is a documented limit: a sidecar cannot tell a reader that never claims from a former owner's.
func TestCheckpoint_SidecarRejectsUnclaimedReaderBelowCheckpointWithoutOffset(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		// Java has stored no offset, so Python's reader is sent to the first event. Reopening it does not help.
		f.reset("0", tenure.At(60))
		ann := f.startSidecar("ann", "python")
		for range 10 {
			require.Equal(f, "-1", ann.starts()["0"])
			ann.requireRejected(0)
		}

		// The operator adds the offset, and the next reader makes progress.
		f.reset("0", event(60))
		require.Equal(f, event(60).Offset(), ann.starts()["0"])
		require.NoError(f, ann.checkpoint("0", 61))
	})
}

func TestCheckpoint_RestartedSidecarKeepsFloorWithoutOffset(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.startSidecar("ann", "go")
		ann.take("0")
		ann.starts()
		require.NoError(f, ann.checkpoint("0", 10))

		// While her sidecar is down, another owner gets further.
		ann.stopGateway()
		f.advanceWithoutOffset("5000")

		// She lists the checkpoints to open another partition. Her old reader is still at event 11.
		ann = f.startSidecar("ann", "go")
		ann.take("1")
		ann.starts()
		ann.requireRejected(11)
		ann.requireRejected(12)
	})
}

func TestCheckpoint_FormerOwnerKeepsFloorWithoutOffset(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		ann.starts()

		// Another owner gets further before her reader has written anything.
		f.advanceWithoutOffset("5000")

		// She lists the checkpoints before she has noticed the loss.
		ann.starts()
		ann.requireRejected(11)

		// She cannot claim the partition again, and the attempt does not end the floor.
		require.Nil(f, ann.tryClaim("0", "ann", nil))
		ann.starts()
		ann.requireRejected(12)
	})
}

// advanceWithoutOffset lets a Java client take partition 0, checkpoint only a sequence number, and leave.
func (f *fleet) advanceWithoutOffset(sequenceNumber string) {
	f.Helper()
	camel := f.start("camel", "java")
	camel.take("0")

	written := camel.send("PUT "+folder+"checkpoint/0?comp=metadata", "x-ms-meta-sequencenumber: "+sequenceNumber)
	require.Equal(f, http.StatusOK, written.status)
	camel.stopGateway()
}

// Without a checkpoint, the SDK would start at the latest event despite --start earliest.
func TestRenewal_StoresStartIfCheckpointWasDeletedDuringOutage(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.options.Start = func(context.Context, tenure.Group, string) (tenure.Position, error) {
			return record.BeforeFirst(), nil
		}

		won, starts := f.reopenAfterOutage(func() {
			_, err := f.etcd.Delete(f.ctx, f.tool.Session().Keys.Key(testGroup, record.KindCheckpoint, "0"))
			require.NoError(f, err)
		})

		require.Equal(f, []string{"0"}, won)
		require.Equal(f, "-1", starts["0"])
	})
}

// The client needs an offset, and would repeat the whole partition.
func TestRenewal_LosesIfOffsetWasRemovedDuringOutage(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		won, _ := f.reopenAfterOutage(func() { f.reset("0", tenure.At(5000)) })
		require.Empty(f, won)
	})
}

// reopenAfterOutage changes the checkpoint of partition 0 while its owner is cut off. It returns what that client's
// next round wins, and where its readers start.
func (f *fleet) reopenAfterOutage(change func()) (won []string, starts map[string]string) {
	ann := f.start("ann", "go")
	ann.take("0")
	ann.starts()
	require.NoError(f, ann.checkpoint("0", 10))
	pass(roundTime)
	ann.renew()

	// Her lease expires. Afterwards, the store claims the partition again by itself.
	f.links[0].Refuse()
	pass(time.Minute)
	change()
	f.links[0].Heal()
	pass(5 * time.Second)

	// Her reader is rejected, and closes.
	require.Error(f, ann.checkpoint("0", 11))
	pass(roundTime)

	return ann.renew(), ann.starts()
}
