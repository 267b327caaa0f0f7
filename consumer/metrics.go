package consumer

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/metrics"
)

// meters are the metrics that a consumer adds to those of its member.
type meters struct {
	// The series of handled are looked up only once, because each call counts.
	handled                    *prometheus.CounterVec
	succeeded, failed, skipped prometheus.Counter

	calls      prometheus.Histogram
	missed     driver.Missed
	duplicates prometheus.Counter
}

func newMeters() meters {
	handled := metrics.Counters("tenure_events_handled_total",
		"Events by outcome. Each failure counts, so an event can fail several times before it succeeds or is skipped.",
		"outcome")

	return meters{
		handled:   handled,
		succeeded: handled.WithLabelValues("succeeded"),
		failed:    handled.WithLabelValues("failed"),
		skipped:   handled.WithLabelValues("skipped"),

		calls:  metrics.NewCallDurations(),
		missed: driver.NewMissed(),
		duplicates: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "tenure_events_duplicate_total",
			Help: "Events that arrived again and were omitted, because a database has recorded them as applied.",
		}),
	}
}

// countCall counts a call that has returned err, and its events.
func (m *meters) countCall(took time.Duration, events int, err error) {
	m.calls.Observe(took.Seconds())

	if err == nil {
		m.succeeded.Add(float64(events))
	} else {
		m.failed.Add(float64(events))
	}
}

// Metrics is [balancer.Member.Metrics], with the duration of calls, and counters of events by what happened to them.
func (c *Consumer) Metrics() prometheus.Collector { //nolint:ireturn // Registries take this interface.
	labels := prometheus.Labels{"group": c.source.Group.String()}
	own := metrics.Set{c.meters.handled, c.meters.calls, c.meters.missed, c.meters.duplicates}

	return metrics.Set{c.member.Metrics(), prometheus.WrapCollectorWith(labels, own)}
}
