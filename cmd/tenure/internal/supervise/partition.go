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
	Remaining() time.Duration // of the trust in the lease
}

func isDraining(p Partition) bool {
	select {
	case <-p.Draining():
		return true
	default:
		return false
	}
}

// Handler returns the handler of a member whose partitions do not end. It requires that Options.Finishes is not set.
func (s *Supervisor) Handler() balancer.Handler {
	return func(ctx context.Context, p *balancer.Partition) error {
		err := s.Handle(p.Owned(), owned{streamCall{p, ctx.Done()}, memberctx.RunOf(ctx)})
		if errors.Is(err, memberctx.ErrStopped) {
			return nil
		}
		return err
	}
}

// JobHandler returns the handler of a job. It requires Options.Finishes.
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

// streamCall makes the run of a plain handler look like a call of a job's.
type streamCall struct {
	*balancer.Partition

	draining <-chan struct{}
}

func (c streamCall) Draining() <-chan struct{}           { return c.draining }
func (c streamCall) Checkpoint(at tenure.Position) error { return c.Partition.Checkpoint(at) }
