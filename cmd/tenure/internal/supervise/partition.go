package supervise

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
)

// Partition is an owned partition, or an owned part of a job. It adapts [balancer.Partition] and [job.Call].
type Partition interface {
	ID() string
	FencingToken() int64
	Position() tenure.Position
	LeaseRemaining() time.Duration
	Draining() <-chan struct{}
	Checkpoint(at tenure.Position) error
	Mark(at tenure.Position) error
}

// ErrStopped is the result of a worker that has stopped midway, or has never started, because of a drain. Its work is
// left to the next owner, but it has not failed.
var ErrStopped = errors.New("stopped before the work was done")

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
		err := s.Handle(p.Owned(), streamPartition{Partition: p, draining: ctx.Done()})
		if errors.Is(err, ErrStopped) {
			return nil
		}

		return err
	}
}

// JobHandler returns the handler for a job. Options.Finishes must be set. listed are the parts that the operator has
// given to this process. The handler fails other parts if they could make a worker reach beyond those, see [ownParts].
func (s *Supervisor) JobHandler(listed []string) job.Handler {
	own := newOwnParts(listed)

	return job.Interruptible(func(ctx context.Context, part job.Part, call *job.Call) (done bool, err error) {
		if !own.allow(part.ID) {
			return false, tenure.Permanent(errUnlisted)
		}

		err = s.Handle(ctx, jobPart{Call: call, part: part})
		if errors.Is(err, ErrStopped) {
			return false, nil
		}

		return err == nil, err
	})
}

// streamPartition implements [Partition] for a member.
type streamPartition struct {
	*balancer.Partition

	draining <-chan struct{}
}

func (p streamPartition) Draining() <-chan struct{}           { return p.draining }
func (p streamPartition) Checkpoint(at tenure.Position) error { return p.Partition.Checkpoint(at) }

func (p streamPartition) Mark(at tenure.Position) error {
	// If the position cannot be stored, the member fails the handler.
	p.Partition.Mark(at)
	return nil
}

// jobPart implements [Partition] for a job.
type jobPart struct {
	*job.Call

	part job.Part
}

func (p jobPart) ID() string          { return p.part.ID }
func (p jobPart) FencingToken() int64 { return p.part.FencingToken }
