package etcdstore

import (
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/metrics"
)

func TestMetrics_ClaimAndCheckpointOutcomes(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	a := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	b := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))

	won := claimAll(t, a, group, "a", harness.Partitions(3))
	lost, err := b.Claim(harness.Context(t), group, "b", harness.Partitions(2), nil)
	require.NoError(t, err)
	require.Empty(t, lost)
	require.Equal(t, 2, testkit.ReadMetrics(t, b.Metrics())[`tenure_claims_total{outcome="lost"}`])

	for i, o := range won {
		require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(int64(i))))
	}
	take(t, b, "b", won[0])
	require.ErrorIs(t, won[0].Checkpoint(harness.Context(t), tenure.At(9)),
		tenure.ErrOwnershipLost)
	require.NoError(t, b.SetCheckpoint(harness.Context(t), atOf(group, "1", 9)), "without a fence the last one wins")
	require.ErrorIs(t, won[1].Checkpoint(harness.Context(t), tenure.At(9)),
		tenure.ErrCheckpointConflict)

	read := testkit.ReadMetrics(t, a.Metrics())
	require.Equal(t, 3, read[`tenure_claims_total{outcome="won"}`])
	require.Equal(t, 3, read[`tenure_checkpoints_total{outcome="durable"}`])
	require.Equal(t, 1, read[`tenure_checkpoints_total{outcome="ownership_lost"}`])
	require.Equal(t, 1, read[`tenure_checkpoints_total{outcome="conflict"}`])
	require.Equal(t, 3, read["tenure_checkpoint_duration_seconds"])
	require.Equal(t, 5, read["tenure_checkpoint_batch_partitions"], "each waited for the one before")
	require.Equal(t, 2, read["tenure_partitions_owned"])
	require.Equal(t, 1, read["tenure_lease_grants_total"], "the keeper's are there, too")
}

// TestMetrics_SupersededWrites queues many writes of one partition behind one that gets no response.
func TestMetrics_SupersededWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	o := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	d.cut()
	const writes = 5
	var returned sync.WaitGroup
	for i := range writes {
		returned.Go(func() { _ = o.Checkpoint(harness.Context(t), tenure.At(int64(i))) })
		o.awaitSent(t, i)
	}
	d.road.Deliver()
	returned.Wait()
	read := testkit.ReadMetrics(t, d.Metrics())
	require.Equal(t, writes, read[`tenure_checkpoints_total{outcome="durable"}`])
	require.Equal(t, writes-2, read["tenure_checkpoints_folded_total"], "the first and the last were written")
	require.Equal(t, 2, read["tenure_checkpoint_batch_partitions"])
}

// CountNothing disables the metrics of an idle store, for benchmarks, and returns a function that restores them.
func (s *Store) CountNothing() (again func()) {
	before := s.meters
	count := func(m *meters) { s.meters, s.pipeline.env.sent = m, m.countBatch }
	var nothing silent
	count(&meters{metrics.Store{
		Claims: before.Claims, Checkpoints: before.Checkpoints, Folded: nothing, Latency: nothing, Batch: nothing,
	}})
	return func() { count(before) }
}

// silent is a counter and a histogram that does nothing.
type silent struct{ prometheus.Metric }

func (silent) Describe(chan<- *prometheus.Desc) {}
func (silent) Collect(chan<- prometheus.Metric) {}
func (silent) Inc()                             {}
func (silent) Add(float64)                      {}
func (silent) Observe(float64)                  {}
