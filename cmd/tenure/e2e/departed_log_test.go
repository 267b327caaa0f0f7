package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// docs/go/tenants.md keeps the output of each night in its own file.
func TestCheckpointDelete_RemovedOutputOfEachRunImports(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%03d", 100, `{"sequence_number":1}`)

	// The first run is stopped, so both print the checkpoints that it has not deleted.
	const nightly = "checkpoint delete orders/billing --removed"

	first := s.interruptAt(nightly, "62 of 100 checkpoints deleted").stdout
	second := s.succeed(nightly).stdout

	// An import does not choose between two lines of a partition.
	require.Equal(t, exitUsage, s.operate("checkpoint import orders/billing "+fileWith(t, first+second)).status)

	s.succeed("checkpoint import orders/billing " + fileWith(t, second))
	require.Equal(t, 38, s.count(billingKeys+"checkpoint/t"))

	s.succeed("checkpoint import orders/billing " + fileWith(t, first))
	require.Equal(t, 100, s.count(billingKeys+"checkpoint/t"))
}
