package driver

import (
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/metrics"
)

// Values of the label "reason" of tenure_events_missed_total.
const (
	missedExpired = "expired"
	missedSkipped = "skipped"
)

// Missed is the metric of the events that no handler receives.
type Missed struct{ *prometheus.CounterVec }

// NewMissed returns the metric, with both reasons at 0.
func NewMissed() Missed {
	return Missed{metrics.Counters("tenure_events_missed_total",
		"Events that no handler receives: they expired before they were handled, or were skipped.",
		"reason", missedExpired, missedSkipped)}
}

// Skipped counts an event that was skipped.
func (m Missed) Skipped() { m.WithLabelValues(missedSkipped).Inc() }

// Expired logs and counts events that have expired after a sequence number, unless there are none.
func (m Missed) Expired(log *zap.Logger, after, events int64) {
	if events <= 0 {
		return
	}

	loglimit.Off(log).Warn("events have expired before they were handled", zap.Int64("after", after),
		zap.Int64("events", events), zap.String("remedy", "a longer retention, or more consumers"))
	m.WithLabelValues(missedExpired).Add(float64(events))
}
