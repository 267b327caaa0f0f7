package etcdstore_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestClaimOwnership_MarksGroupAsProgramsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFleet(t).start("a")

		// A tool that only sets a position is no consumer.
		start := tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(9)}
		require.NoError(t, p.UpdateCheckpoint(t.Context(), start))
		require.Empty(t, p.valueOf("control/program"))

		// A Processor's mark outlasts its ownership.
		p.release(p.claim())
		require.JSONEq(t, `{"name":"an Event Hubs SDK client"}`, p.valueOf("control/program"))
	})
}
