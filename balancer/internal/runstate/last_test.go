package runstate

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// The member forgets the partition whatever StoreLast returns, so the store must learn of the release.
func TestStoreLast_ReleasesAfterTermHasEnded(t *testing.T) {
	t.Parallel()
	store, err := etcdstore.New(t.Context(), etcdtest.Start(t).Client(t), nil)
	require.NoError(t, err)
	defer func() { _ = store.Close(t.Context()) }()

	claims, err := store.Claim(t.Context(), tenure.NewGroup("orders", "billing"), "a", []string{"0"}, nil)
	require.NoError(t, err)
	require.Len(t, claims, 1)

	term, endTerm := context.WithCancel(t.Context())
	run := New(term, Config{
		Ownership:  claims[0],
		TrustErr:   term.Err,
		Remaining:  func() time.Duration { return time.Hour },
		Progressed: func() {},
	})
	run.Mark(tenure.At(1))
	endTerm()

	require.ErrorIs(t, run.StoreLast(term, true), context.Canceled)
	require.Error(t, claims[0].Err(), "the claim must have ended")
}
