package job

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/validate"
)

// Interruptible returns a handler that processes a part in one long call, which stores its own checkpoints and is told
// of a drain. Use it for work that cannot be divided into [Steps], such as another program, or a library that runs its
// own loop.
//
// do continues after [Call.Position], and its result means the same whether or not the part is draining:
//   - true and nil: the part is done.
//   - false and nil: it has stopped midway. That is not a failure. do is called again from its latest position, by the
//     next owner if the part is draining, and otherwise by this process without a delay. To wait for something,
//     return [tenure.RetryAfter] instead.
//   - an error: the attempt has failed, see the package documentation. The retry continues from the latest position.
//
// A drain closes [Call.Draining] and does not cancel ctx, so do can finish its current piece of work. As for other
// handlers, a call whose ctx was canceled is repeated, whatever it returns. If you stop a library by canceling a
// context of your own at the drain, do not pass its error on: that would be a failed attempt.
//
// The call counts as slow, and toward Options.StallLimit, only from its latest progress, so ctx has no deadline.
// At that limit, ctx is canceled and [Call.Draining] is closed, and later positions are rejected. If its process dies,
// that costs one attempt even after progress, so with a MaxAttempts of 1 a part does not survive a crash.
func Interruptible(do func(ctx context.Context, part Part, call *Call) (done bool, err error)) Handler {
	return Handler{interruptible: do}
}

// Call connects one call of an [Interruptible] function to its part. It is safe for concurrent use, and valid until the
// function returns.
//
// Only a job can create a Call. To test the work without one, pass the Call on as an interface of your own.
type Call struct {
	run      *partRun
	ctx      context.Context // the function's
	draining <-chan struct{}
	stalls   *time.Timer // cancels ctx; nil without a stall limit
	returned atomic.Bool
}

var errCallReturned = errors.New("job: the function that received this Call has already returned")

// stepInterruptible is the [stepFunc] of an interruptible handler, which stores its own positions.
func (r *partRun) stepInterruptible(ctx context.Context, part Part, _ tenure.Position) (tenure.Position, bool, error) {
	// This is stall.Call with a limit that progress restarts.
	limited, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer stall.After(limited, stall.Grace, r.abortStalled)()

	// If Draining were closed just before the function's context is canceled, it could take a lost part for a drain. So
	// in that case it is closed only through limited.
	draining, drain := context.WithCancel(limited)
	defer drain()
	defer context.AfterFunc(r.draining, func() {
		if ctx.Err() == nil {
			drain()
		}
	})()

	call := &Call{run: r, ctx: stall.Checked(limited, ctx), draining: draining.Done()}
	defer call.returned.Store(true)

	if limit := r.job.options.StallLimit; limit > 0 {
		// The function uses its own timer, so that must be assigned before it can fire.
		call.stalls = time.AfterFunc(math.MaxInt64, func() { call.cancelIfStalled(cancel) })
		call.stalls.Reset(limit)
		defer call.stalls.Stop()
	}

	done, err := r.job.handler.interruptible(call.ctx, part, call)
	if errors.Is(context.Cause(limited), stall.ErrStalled) {
		err = stall.Late(err)
	}

	return tenure.Position{}, done, err
}

// cancelIfStalled is called at the stall limit. If the driver excuses some of that time, the call gets as much more.
func (c *Call) cancelIfStalled(cancel context.CancelCauseFunc) {
	options := &c.run.job.options

	activeSince := options.Driver.ActivityOf(c.run.part.ID).Since
	if wait := time.Until(activeSince.Add(options.StallLimit)); wait > 0 {
		c.stalls.Reset(wait)
		return
	}

	cancel(stall.ErrStalled)
}

// restartTimers makes the call count as slow, and toward the stall limit, from now.
func (c *Call) restartTimers() {
	if c.stalls != nil {
		c.stalls.Reset(c.run.job.options.StallLimit)
	}

	select {
	case c.run.progressed <- struct{}{}:
	default:
	}
}

// Draining returns a channel that is closed when the function should stop: because the part moves or the process shuts
// down, or because the function's context is canceled. After a drain has begun, the function has Options.DrainTimeout
// to return.
func (c *Call) Draining() <-chan struct{} { return c.draining }

// Position returns the position to continue after: the one last passed to Mark or Checkpoint, even by an earlier call
// that has failed. Initially it is the stored checkpoint, or the zero position if there is none.
func (c *Call) Position() tenure.Position { return c.run.position() }

// LeaseRemaining is [balancer.Partition.LeaseRemaining]. It is not the time that is left for a drain.
func (c *Call) LeaseRemaining() time.Duration { return c.run.run.Remaining() }

// Mark records a position in memory and returns immediately. It is stored within Options.CheckpointInterval, and before
// the part is released. A position other than the current one is progress: it gives the part fresh attempts, and
// restarts Options.StallLimit.
//
// Mark returns [tenure.ErrInvalidArgument] if the position is zero or cannot be stored, and another error if the
// function has returned or its context is canceled. It then records nothing.
func (c *Call) Mark(at tenure.Position) error {
	r := c.run
	if c.returned.Load() {
		return errCallReturned
	}

	if err := r.checkPosition(at); err != nil {
		return err
	}

	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}

	// A function that repeats its position before each failure makes no progress, and must run out of attempts.
	if at != r.position() {
		r.succeeded(at)
		c.restartTimers()
	}

	return nil
}

// Checkpoint is Mark, but blocks until the position is durable. It retries for as long as the process owns the part.
// It restarts Options.StallLimit even if the position is the same.
//
// After [tenure.ErrInvalidArgument] the function can continue. After any other error its context is canceled.
func (c *Call) Checkpoint(at tenure.Position) error {
	if err := c.Mark(at); err != nil {
		return err
	}

	// After a crash, a checkpoint that is newer than the attempt counts as progress. If a function stored its starting
	// position again before each crash, the part would never run out of attempts. Flush omits what this ownership has
	// already written, but does not know what it has started with.
	r := c.run
	if r.hasLeftStart() {
		if err := r.run.Flush(r.progress); err != nil {
			return err
		}
	}

	c.restartTimers()
	return nil
}

// checkPosition returns an error if a position cannot be the part's checkpoint.
func (r *partRun) checkPosition(at tenure.Position) error {
	if at.IsZero() {
		return &tenure.ArgumentError{Field: "at", Value: "the zero position", Want: "a sequence number, an offset, or both"}
	}

	// The member adds these fields, and they count toward the size of the record.
	if at.Generation() == "" {
		start, _ := r.run.Start()
		at = at.WithGeneration(start.Generation())
	}

	checkpoint := tenure.Checkpoint{
		Group:       r.part.Group,
		PartitionID: r.part.ID,
		OwnerID:     r.run.Ownership.OwnerID,
		Position:    at,
		State:       tenure.CheckpointState{Finished: true, Arrivals: new(int64(math.MaxInt64))},
	}

	problems := new(validate.Problems)
	r.run.Records.Session.Keys.CheckCheckpoint(problems.At("at"), checkpoint)
	return problems.Err()
}
