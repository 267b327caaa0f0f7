package metrics

import "github.com/prometheus/client_golang/prometheus"

// The metrics of stores and leases are defined here, because a member must describe them before it has a store.

// Store holds the metrics of package etcdstore.
type Store struct {
	Claims, Checkpoints *prometheus.CounterVec
	Folded              prometheus.Counter
	Latency, Batch      prometheus.Histogram
}

// NewStore returns the metrics of a new store.
func NewStore() Store {
	return Store{
		Claims: Counters("tenure_claims_total",
			"Partition claims by outcome. failed means an error, after which the claim may still have succeeded.",
			"outcome", "won", "lost", "failed"),
		Checkpoints: Counters("tenure_checkpoints_total",
			"Checkpoints by outcome; rejected is an SDK client's ownership_lost or conflict, unknown may have been written.",
			"outcome", "durable", "ownership_lost", "conflict", "rejected", "unknown", "failed"),
		Folded: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "tenure_checkpoints_folded_total",
			Help: "Checkpoints superseded by a newer one for the same partition before they were written.",
		}),
		Latency: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "tenure_checkpoint_duration_seconds", Buckets: RequestBuckets(),
			Help: "Time from the call until a checkpoint is known to be durable.",
		}),
		Batch: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "tenure_checkpoint_batch_partitions", Buckets: prometheus.ExponentialBuckets(1, 2, 9),
			Help: "Partitions per checkpoint transaction.",
		}),
	}
}

// With returns the metrics, and a gauge for the number of owned partitions.
func (m Store) With(owned func() float64) Set {
	gauge := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tenure_partitions_owned", Help: "Partitions that this process owns.",
	}, owned)

	return Set{gauge, m.Claims, m.Checkpoints, m.Folded, m.Latency, m.Batch}
}

// NewResyncs returns the counter of watches that had to relist their records.
func NewResyncs() *prometheus.CounterVec {
	return Counters("tenure_watch_resyncs_total",
		"Relists of a watched range by reason: lost after a failed watch, periodic in case etcd dropped events.",
		"reason", "lost", "periodic")
}

// Lease holds the metrics of package lease.
type Lease struct {
	Granted, Failures prometheus.Counter
	Lost              *prometheus.CounterVec
	Renewals          prometheus.Histogram
}

// NewLease returns the metrics of a new keeper.
func NewLease() Lease {
	return Lease{
		Granted: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "tenure_lease_grants_total", Help: "Leases granted: one at the start, and one for each that was lost.",
		}),
		Lost: Counters("tenure_lease_losses_total",
			"Leases that could no longer be trusted, by reason.", "reason",
			"lease_gone", "cluster_changed", "no_space", "permission_denied", "no_leader", "starved", "unreachable"),
		Renewals: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "tenure_lease_renewal_duration_seconds", Buckets: RequestBuckets(),
			Help: "Duration of confirmed lease renewals, including the confirming quorum read.",
		}),
		Failures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "tenure_lease_renewal_failures_total",
			Help: "Failed lease renewals. They are retried, and trust is measured from the last confirmed renewal.",
		}),
	}
}

// With returns the metrics, and a gauge for the remaining trust in seconds.
func (m Lease) With(remaining func() float64) Set {
	gauge := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tenure_lease_trust_remaining_seconds",
		Help: "How long the lease can be trusted without another renewal. 0 means that no partition is handled.",
	}, remaining)

	return Set{gauge, m.Granted, m.Lost, m.Renewals, m.Failures}
}

// WithoutStore returns the metrics of a store that has no lease yet. All of them are 0.
func WithoutStore() Set {
	zero := func() float64 { return 0 }
	return Set{NewStore().With(zero), NewResyncs(), NewLease().With(zero)}
}
