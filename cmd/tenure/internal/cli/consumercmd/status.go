package consumercmd

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
)

// runnable is a balancer.Member, a consumer or a job.
type runnable interface {
	Run(ctx context.Context) error
	Ready() error
	Alive(ctx context.Context) error
	Metrics() prometheus.Collector
}

// memberStatus returns the source for a member's status server.
func memberStatus(member runnable) status.Source {
	return status.Source{Metrics: member.Metrics(), Alive: member.Alive, Ready: member.Ready}
}
