package balancer

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// laterControls returns the records with which a later version can take over a group, by name. Without their format,
// this version would take the sets for empty.
func laterControls() map[string]string {
	return map[string]string{
		"kind":       `{"kind":"stream","format":2}`,
		"partitions": `{"partitions":[],"ranges":["0..3"],"format":2}`,
		"abandoned":  `{"partitions":[],"ranges":["7..9"],"format":2}`,
	}
}

func TestLaterFormat_KeepsNewMemberOut(t *testing.T) {
	t.Parallel()

	for name, value := range laterControls() {
		t.Run(name, func(t *testing.T) {
			run(t, 4, func(t *testing.T, f *fleet) {
				written := f.put("control", name, value)

				err := f.start("a", idleHandler).awaitRunResult()

				require.ErrorIs(t, err, tenure.ErrLaterFormat)
				require.ErrorContains(t, err, "upgrade this program")
				require.Zero(t, f.claims(written))
				require.Equal(t, written, f.findRecord("control", name).ModRevision)
			})
		})
	}
}

// The planner notices the record, and leaves. So does each of its successors.
func TestLaterFormat_EndsRunningMembers(t *testing.T) {
	t.Parallel()

	for name, value := range laterControls() {
		t.Run(name, func(t *testing.T) {
			run(t, 4, func(t *testing.T, f *fleet) {
				a := f.start("a", idleHandler)
				b := f.start("b", idleHandler)
				f.awaitBalanced(2)

				written := f.put("control", name, value)

				require.ErrorIs(t, a.awaitRunResult(), tenure.ErrLaterFormat)
				require.ErrorIs(t, b.awaitRunResult(), tenure.ErrLaterFormat)
				require.Equal(t, written, f.findRecord("control", name).ModRevision)
			})
		})
	}
}

func TestLaterFormat_MemberDoesNotReturnAfterLostLease(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		// A later version is the planner, so the member does not follow the group's controls.
		f.putForDeadProcess("planner", "current", `{"owner_id":"later"}`, endlessTTL)
		a := f.start("a", idleHandler)
		f.awaitMembers(1)

		// The later version takes over the group, and the member loses its lease.
		f.put("control", "kind", laterControls()["kind"])
		f.revokeLease(a)

		require.ErrorIs(t, a.awaitRunResult(), tenure.ErrLaterFormat)
		require.Nil(t, f.findRecord("member", "a"))
	})
}

func TestLaterFormat_OfCheckpointStopsOnlyItsPartition(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		written := f.put("checkpoint", "1", `{"sequence_number":5,"holes":"3,4","format":2}`)

		var events eventLog
		started := make(chan string, 10)
		a := f.make("a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
			started <- p.ID()
			return idleHandler(ctx, p)
		}, recordIn(&events))
		a.restartFast().run()

		// The other partition runs, and this one keeps failing.
		require.Equal(t, "0", <-started)
		require.ErrorIs(t, events.await(t, EventFailed, 2)[1].Err, tenure.ErrLaterFormat)

		a.leave()
		require.Empty(t, started)
		require.Equal(t, written, f.findRecord("checkpoint", "1").ModRevision)
	})
}
