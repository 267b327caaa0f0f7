package runstate

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// claimPartition claims a partition in a new etcd.
func claimPartition(t *testing.T) (*etcdstore.Store, *etcdstore.Claim) {
	t.Helper()
	store, err := etcdstore.New(t.Context(), etcdtest.Start(t).Client(t), nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close(t.Context()) })

	claims, err := store.Claim(t.Context(), tenure.NewGroup("orders", "billing"), "a", []string{"0"}, nil)
	require.NoError(t, err)
	require.Len(t, claims, 1)

	return store, claims[0]
}

// newRun returns a run that is trusted until term is canceled.
func newRun(term context.Context, owned Ownership) *Run {
	return New(term, Config{
		Ownership:  owned,
		TrustErr:   term.Err,
		Remaining:  func() time.Duration { return time.Hour },
		Progressed: func() {},
	})
}

// interceptedClaim calls a function before each checkpoint reaches the store.
type interceptedClaim struct {
	*etcdstore.Claim

	before func(tenure.Position)
}

func (c interceptedClaim) WriteCheckpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	c.before(at.Position)
	return c.Claim.WriteCheckpoint(ctx, at, ops...)
}

// Either of two concurrent checkpoints may win, but a mark that follows both must be stored.
func TestMark_IsStoredAfterConcurrentCheckpoints(t *testing.T) {
	t.Parallel()
	store, claim := claimPartition(t)

	// The checkpoint at 6 overtakes the one at 5.
	var run *Run
	var writes int
	run = newRun(t.Context(), interceptedClaim{Claim: claim, before: func(at tenure.Position) {
		writes++
		if at == tenure.At(5) {
			require.NoError(t, run.Checkpoint(tenure.At(6)))
		}
	}})
	require.NoError(t, run.Checkpoint(tenure.At(5)))

	for range 2 {
		run.Mark(tenure.At(6))
		run.StoreMark()
	}

	stored, err := store.ListCheckpoints(t.Context(), claim.Record().Group)
	require.NoError(t, err)
	require.Equal(t, tenure.At(6), stored[0].Position)
	require.Equal(t, 3, writes, "the second mark needs no write")
}
