package compare_test

import (
	"context"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// mallocs returns the number of objects that this process allocates while do runs.
func mallocs(do func()) float64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	return float64(after.Mallocs - before.Mallocs)
}

// TestAllocations limits the combined allocations of the store and the etcd client per checkpoint, claim and listed
// ownership, because they determine throughput. etcd runs in a separate process. The limits were set 20% above the
// values measured at the time.
func TestAllocations(t *testing.T) {
	const (
		partitions = 1024
		callers    = 64
		times      = 100
	)
	ctx := t.Context()
	a := newApart(t)
	keeper, err := lease.NewKeeper(ctx, a.client, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = keeper.Close(context.WithoutCancel(ctx)) })
	store, err := etcdstore.NewWithKeeper(a.client, keeper, nil)
	require.NoError(t, err)
	group := groupOf("allocations")

	var claims []float64
	var won []*etcdstore.Claim
	ids := harness.Partitions(partitions)
	for range 5 {
		claims = append(claims, mallocs(func() { won, err = store.Claim(ctx, group, "consumer-0", ids, nil) })/partitions)
		require.NoError(t, err)
		require.Len(t, won, partitions)
		require.NoError(t, store.Release(ctx, won...))
	}
	won, err = store.Claim(ctx, group, "consumer-0", harness.Partitions(partitions), nil)
	require.NoError(t, err)

	var listed []float64
	for range 5 {
		var all []tenure.Ownership
		listed = append(listed, mallocs(func() { all, err = store.ListOwnership(ctx, group) })/partitions)
		require.NoError(t, err)
		require.Len(t, all, partitions)
	}

	writes := func(write write) (a []float64) {
		for range 5 {
			failures := make([]error, callers)
			a = append(a, mallocs(func() {
				var running sync.WaitGroup
				for caller := range callers {
					running.Go(func() {
						for n := int64(0); n < times && failures[caller] == nil; n++ {
							failures[caller] = write(ctx, caller, n)
						}
					})
				}
				running.Wait()
			})/(callers*times))
			for _, err := range failures {
				require.NoError(t, err)
			}
		}
		return a
	}
	offset := "123456789"
	checkpoints := writes(func(ctx context.Context, caller int, n int64) error {
		return won[caller].Checkpoint(ctx, tenure.At(n).WithOffset(offset))
	})

	t.Logf("claim %.1f, checkpoint %.1f, ownership %.1f", median(claims), median(checkpoints), median(listed))

	// A new claim includes the compare and the read of its partition's pause, which keep it from starting over after a
	// loss of etcd's data.
	assert.LessOrEqual(t, median(claims), 80.0, "per claim, in a batch of 1,024")
	assert.LessOrEqual(t, median(checkpoints), 48.0, "per checkpoint, 64 callers")
	assert.LessOrEqual(t, median(listed), 22.0, "per ownership, in a list of 1,024")
}
