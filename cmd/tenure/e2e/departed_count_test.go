package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckpointDelete_RemovedGivesOneCountIfItFails(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%05d", departedPages, `{"sequence_number":1}`)

	// A client that keeps no list claims one of the partitions.
	r, err := s.runWith("checkpoint delete orders/billing --removed", func(noted string, _ func()) {
		if strings.HasPrefix(noted, "62 of 10050 checkpoints deleted") {
			s.put(billingKeys+"ownership/t00100", `{"owner_id":"pod-2"}`)
		}
	})

	require.Error(t, err)
	require.Contains(t, r.stderr, "stopped with 62 of 10050 checkpoints deleted")
	require.NotContains(t, err.Error(), " of ")
}
