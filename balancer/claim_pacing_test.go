package balancer

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// dueClaims returns claims for n partitions, in byte order.
func dueClaims(n int) (due []claim) {
	for _, id := range slices.Sorted(slices.Values(numbered(n))) {
		due = append(due, claim{slot: &slot{id: id}})
	}

	return due
}

func TestClaimPacing_FollowsLatency(t *testing.T) {
	t.Parallel()
	pacing := newClaimPacing()
	sizeAfter := func(latency time.Duration) int {
		return len(pacing.nextBatch(dueClaims(64), 64, batchesPerTTL*time.Second, latency))
	}

	// Batches grow while they take less than a second, and shrink when they take more.
	require.Equal(t, 8, sizeAfter(time.Second/2))
	require.Equal(t, 32, sizeAfter(time.Second/4))
	require.Equal(t, 16, sizeAfter(2*time.Second))
	require.Equal(t, minBatch, sizeAfter(time.Minute))

	// A healthy etcd gets all claims together.
	require.Equal(t, 64, sizeAfter(10*time.Millisecond))
}

// All claims lose, and are due again by the time of the next batch.
func TestClaimPacing_ReachesEveryPartition(t *testing.T) {
	t.Parallel()
	pacing := newClaimPacing()
	due := dueClaims(1000)

	sent := make(map[string]bool)
	for range maxBatches {
		for _, c := range pacing.nextBatch(due, len(due), ttl, time.Minute) {
			sent[c.slot.id] = true
		}
	}

	require.Len(t, sent, len(due))
}

func TestHandover_NextOwnerClaimsOnlyAfterRelease(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", func(ctx context.Context, _ *Partition) error {
			<-ctx.Done()
			<-time.After(minRetryPause / 2)

			return nil
		})
		f.awaitOwned("a", 2)

		var sent traffic
		f.makeWith(f.connect(sent.count), "b", Fixed(f.ids...), idleHandler).run()
		f.awaitBalanced(2)
		require.EqualValues(t, 1, sent.read().claims)
	})
}
