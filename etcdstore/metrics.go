package etcdstore

import (
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/metrics"
)

// Values of the label "outcome".
const (
	outcomeWon           = "won"
	outcomeLost          = "lost"
	outcomeDurable       = "durable"
	outcomeOwnershipLost = "ownership_lost"
	outcomeConflict      = "conflict"
	outcomeUnknown       = "unknown"
	outcomeFailed        = "failed"
)

// meters are the metrics of a store.
type meters struct{ metrics.Store }

func newMeters() *meters { return &meters{Store: metrics.NewStore()} }

// countBatch records the number of checkpoints in a request, and how many others they superseded.
func (m *meters) countBatch(checkpoints, superseded int) {
	m.Batch.Observe(float64(checkpoints))
	m.Folded.Add(float64(superseded))
}

// countCheckpoint counts a checkpoint whose call started at began.
func (m *meters) countCheckpoint(began time.Time, err error) {
	outcome := outcomeFailed
	switch {
	case err == nil:
		outcome = outcomeDurable
		m.Latency.Observe(time.Since(began).Seconds())
	case errors.Is(err, tenure.ErrOutcomeUnknown):
		outcome = outcomeUnknown
	case errors.Is(err, tenure.ErrOwnershipLost):
		outcome = outcomeOwnershipLost
	case errors.Is(err, tenure.ErrCheckpointConflict):
		outcome = outcomeConflict
	}

	m.Checkpoints.WithLabelValues(outcome).Inc()
}
