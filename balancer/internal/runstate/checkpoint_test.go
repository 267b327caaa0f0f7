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
	"github.com/tenure-go/tenure/internal/driver"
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
		run.MarkPosition(tenure.At(6))
		run.StoreMark()
	}

	stored, err := store.ListCheckpoints(t.Context(), claim.Record().Group)
	require.NoError(t, err)
	require.Equal(t, tenure.At(6), stored[0].Position)
	require.Equal(t, 3, writes, "the second mark needs no write")
}

func progressAt(n int64) func() driver.Progress {
	return func() driver.Progress { return driver.Progress{Position: tenure.At(n)} }
}

func TestSucceeded_IsSeparateFromWrites(t *testing.T) {
	t.Parallel()
	_, claim := claimPartition(t)
	run := newRun(t.Context(), claim)

	// A driver records failed attempts in each of these ways.
	run.Mark(progressAt(1))
	require.NoError(t, run.Flush(progressAt(2)))
	require.NoError(t, run.Store(progressAt(3)))
	_, progressed := run.Progress()
	require.False(t, progressed)

	// Then its work succeeds.
	run.Succeeded()
	_, progressed = run.Progress()
	require.True(t, progressed)
}

func TestStore_SendsWhatFlushOmits(t *testing.T) {
	t.Parallel()
	_, claim := claimPartition(t)
	var writes int
	run := newRun(t.Context(), interceptedClaim{Claim: claim, before: func(tenure.Position) { writes++ }})

	// Only the first of two equal flushes is sent.
	require.NoError(t, run.Flush(progressAt(1)))
	require.NoError(t, run.Flush(progressAt(1)))
	require.Equal(t, 1, writes)

	// Store sends the same progress again.
	require.NoError(t, run.Store(progressAt(1)))
	require.Equal(t, 2, writes)
}

func TestStore_DiscardsMarkThatFlushKeeps(t *testing.T) {
	t.Parallel()
	_, claim := claimPartition(t)
	run := newRun(t.Context(), claim)

	// The run ends with a pending mark.
	run.Mark(progressAt(1))
	run.Abort(context.Canceled)

	// After a flush has failed, the mark is still to be stored.
	require.ErrorIs(t, run.Flush(progressAt(1)), context.Canceled)
	require.True(t, run.HasLast())

	// After Store has failed, it is not.
	require.ErrorIs(t, run.Store(progressAt(1)), context.Canceled)
	require.False(t, run.HasLast())
}
