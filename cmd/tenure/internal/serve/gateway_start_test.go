package serve

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// Java has stored no offset. A client that reads the partition without a claim is sent to the first event.
func TestCheckpoint_SidecarAcceptsReaderAtListedStart(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.reset("0", tenure.At(60))
		ann := f.startWith("ann", "python", GatewayOptions{IsSidecar: true})

		require.Equal(f, "-1", ann.starts()["0"])
		require.NoError(f, ann.checkpoint("0", 0))
	})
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
