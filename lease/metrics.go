package lease

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/starvation"
)

// countLoss counts the end of an active term.
func (k *Keeper) countLoss(err error) {
	reason := "unreachable"
	switch {
	case errors.Is(err, tenure.ErrLeaseGone):
		reason = "lease_gone"
	case errors.Is(err, ErrClusterChanged):
		reason = "cluster_changed"
	case errors.Is(err, tenure.ErrNoSpace):
		reason = "no_space"
	case errors.Is(err, tenure.ErrPermissionDenied):
		reason = "permission_denied"
	case errors.Is(err, tenure.ErrNoLeader):
		reason = "no_leader"
	case errors.As(err, new(*starvation.Error)):
		reason = "starved"
	}

	k.meters.Lost.WithLabelValues(reason).Inc()
}

// Metrics returns the keeper's Prometheus metrics for registration. docs/reference.md describes them. A store's
// metrics include those of its keeper.
func (k *Keeper) Metrics() prometheus.Collector { //nolint:ireturn // Registries take this interface.
	return k.meters.With(func() float64 {
		current, _, _ := k.trusted()
		if current == nil {
			return 0
		}

		return max(0, current.Remaining().Seconds())
	})
}
