package supervise

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/job"
	"github.com/tenure-go/tenure/internal/memberctx"
)

// Partition is an owned partition, or an owned part of a job.
type Partition interface {
	memberctx.Call

	Ownership() tenure.Ownership
	Remaining() time.Duration // how long the lease can still be trusted
}

func isDraining(p Partition) bool {
	select {
	case <-p.Draining():
		return true
	default:
		return false
	}
}

// Handler returns the handler for partitions that never finish. Options.Finishes must not be set.
func (s *Supervisor) Handler() balancer.Handler {
	return func(ctx context.Context, p *balancer.Partition) error {
		err := s.Handle(p.Owned(), owned{streamCall{p, ctx.Done()}, memberctx.RunOf(ctx)})
		if errors.Is(err, memberctx.ErrStopped) {
			return nil
		}
		return err
	}
}

// JobHandler returns the handler for a job. Options.Finishes must be set.
func (s *Supervisor) JobHandler() job.Handler {
	return job.Whole(func(ctx context.Context, _ job.Part) error {
		return s.Handle(ctx, owned{memberctx.CallOf(ctx), memberctx.RunOf(ctx)})
	})
}

// owned implements [Partition].
type owned struct {
	memberctx.Call

	run memberctx.Run
}

func (o owned) Ownership() tenure.Ownership { return o.run.Ownership() }
func (o owned) Remaining() time.Duration    { return o.run.Remaining() }

// streamCall adapts a balancer.Handler's partition to [memberctx.Call].
type streamCall struct {
	*balancer.Partition

	draining <-chan struct{}
}

func (c streamCall) Draining() <-chan struct{}           { return c.draining }
func (c streamCall) Checkpoint(at tenure.Position) error { return c.Partition.Checkpoint(at) }
