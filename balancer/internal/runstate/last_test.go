package runstate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// The member forgets the partition whatever StoreLast returns, so the store must learn of the release.
func TestStoreLast_ReleasesAfterTermHasEnded(t *testing.T) {
	t.Parallel()
	_, claim := claimPartition(t)

	term, endTerm := context.WithCancel(t.Context())
	run := newRun(term, claim)
	run.MarkPosition(tenure.At(1))
	endTerm()

	require.ErrorIs(t, run.StoreLast(term, true), context.Canceled)
	require.Error(t, claim.Err(), "the claim must have ended")
}
