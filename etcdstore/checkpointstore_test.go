package etcdstore_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A checkpoint store exports the metrics of the store below it.
func TestCheckpointStore_Metrics(t *testing.T) {
	t.Parallel()
	store, closeStore := openCheckpointStore(t.Context())
	defer closeStore()

	_, err := store.ClaimOwnership(t.Context(), harness.Claims(harness.Group(t), "a", harness.Partitions(3)))
	require.NoError(t, err)

	require.Equal(t, 3, testkit.ReadMetrics(t, store.Metrics())["tenure_partitions_owned"])
}

// outcomes returns the numbers of a Processor's checkpoints by outcome, without the zeros.
func (p *processor) outcomes(t *testing.T) map[string]int {
	t.Helper()

	values := testkit.ReadMetrics(t, p.Metrics())
	counted := make(map[string]int)
	for _, outcome := range []string{"durable", "ownership_lost", "conflict", "rejected", "unknown", "failed"} {
		if n := values[`tenure_checkpoints_total{outcome="`+outcome+`"}`]; n > 0 {
			counted[outcome] = n
		}
	}

	return counted
}

// Each renewal ends a claim, so the store repeats the checkpoints that are in flight.
func TestCheckpointStore_CountsNoRetries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 50
		p := newFleet(t).start("alice")
		owned := p.claim()

		for i := range int64(calls) {
			stored := inBackground(func() error { return p.tryCheckpoint(i) })
			owned = p.renew(owned)
			require.NoError(t, <-stored)
		}

		require.Equal(t, map[string]int{"durable": calls}, p.outcomes(t))
	})
}

func TestCheckpointStore_CountsEachRejection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		alice := f.start("alice")
		f.start("bob").steal(alice.claim())

		// Only the first of these is sent under the lost claim.
		for i := range int64(3) {
			require.ErrorIs(t, alice.tryCheckpoint(i), tenure.ErrOwnershipLost)
		}

		require.Equal(t, map[string]int{"rejected": 3}, alice.outcomes(t))
	})
}

// A program can stop while etcd is unreachable, even if it gives Close no deadline.
func TestCheckpointStore_CloseReturnsWithinTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const ttl = 4 * time.Second
		group := harness.Group(t)
		client, link := etcdsim.New(t, 1).Client()
		options := &etcdstore.CheckpointStoreOptions{LeaseTTL: ttl, Logger: zap.NewNop()}
		store, err := etcdstore.NewCheckpointStore(t.Context(), client, options)
		require.NoError(t, err)

		owned, err := store.ClaimOwnership(t.Context(), harness.Claims(group, "a", harness.Partitions(1)))
		require.NoError(t, err)
		require.Len(t, owned, 1)

		// etcd becomes unreachable. It returns after an hour, so that a Close that waits for it fails the test.
		link.Refuse()
		defer time.AfterFunc(time.Hour, link.Heal).Stop()

		// A checkpoint times out, and the store keeps resending it.
		at := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(1)}
		require.ErrorIs(t, store.UpdateCheckpoint(within(t, time.Second), at), tenure.ErrOutcomeUnknown)

		// The program stops.
		began := time.Now()
		require.Error(t, store.Close(context.Background()))
		require.LessOrEqual(t, time.Since(began), ttl)
	})
}

// Close also ends a write that no claim covers. Otherwise its caller would wait until etcd returns.
func TestCheckpointStore_CloseEndsCheckpointWithoutClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")

		// etcd is unreachable, and a reader without a claim waits for it.
		a.link.Refuse()
		defer a.link.Heal()
		written := inBackground(func() error { return a.tryCheckpoint(1) })
		synctest.Wait()

		// The program closes the store, which cannot revoke its lease.
		require.Error(t, a.Close(t.Context()))
		require.ErrorIs(t, <-written, tenure.ErrClosed)
	})
}
