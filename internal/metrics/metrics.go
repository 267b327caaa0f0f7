// Package metrics provides Prometheus helpers that several packages share.
//
// The libraries use Prometheus directly. Callbacks or an interface of our own would add a second set of names for the
// same things, and the counters cost only 0.2% of the checkpoint rate. Label cardinality must stay bounded: a partition
// appears as a label only while the process owns it.
package metrics

import "github.com/prometheus/client_golang/prometheus"

// Set is a list of collectors that are registered together.
type Set []prometheus.Collector

// Describe implements [prometheus.Collector].
func (s Set) Describe(to chan<- *prometheus.Desc) {
	for _, c := range s {
		c.Describe(to)
	}
}

// Collect implements [prometheus.Collector].
func (s Set) Collect(to chan<- prometheus.Metric) {
	for _, c := range s {
		c.Collect(to)
	}
}

// Counters returns a counter with a series for each of the label's values. The series exist from the start, so that
// rate() includes the first event.
func Counters(name, help, label string, values ...string) *prometheus.CounterVec {
	counters := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	for _, value := range values {
		counters.WithLabelValues(value)
	}

	return counters
}

// RequestBuckets returns the buckets for the duration of requests to etcd: 1 ms to 8 s.
func RequestBuckets() []float64 { return prometheus.ExponentialBuckets(0.001, 2, 14) }

// MoveBuckets returns the buckets for the time that a partition takes to move: 10 ms to 82 s.
func MoveBuckets() []float64 { return prometheus.ExponentialBuckets(0.01, 2, 14) }

// NewCallDurations returns the histogram for the calls of a consumer's or a job's handler: 1 ms to 9 minutes.
func NewCallDurations() prometheus.Histogram { //nolint:ireturn // Prometheus has no concrete type for it.
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "tenure_handler_call_duration_seconds", Buckets: prometheus.ExponentialBuckets(0.001, 3, 13),
		Help: "How long the calls of a consumer's or a job's handler took, whether they succeeded or failed.",
	})
}
