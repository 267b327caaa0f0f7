package runstate

import (
	"context"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
)

// Finish makes the last checkpoint record the partition as finished. It has no effect once Owned is canceled.
func (r *Run) Finish() {
	if r.owned.Err() != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.finished = true
	r.noteProgress(true)
}

// Finished reports whether the last checkpoint records the partition as finished.
func (r *Run) Finished() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.finished && !r.sealed
}

// TakeOver makes r store the finishing checkpoint that an earlier run could not store. It returns false if another
// owner or an operator has changed the checkpoint since.
func (r *Run) TakeOver(earlier *Run) bool {
	if start, err := r.Start(); err != nil || start != earlier.Stored() {
		return false
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.setMark(earlier.Last)
	r.finished = true
	return true
}

// FreezeMark replaces the function of the pending mark with its result. Call it when the handler has returned.
//
// A member keeps a partition's latest run long after the release. The function could keep all of the handler's state in
// memory for that long, such as a consumer's buffer.
func (r *Run) FreezeMark() {
	r.mu.Lock()
	call := r.marked
	r.mu.Unlock()

	// A mark that is not pending now never will be.
	var frozen func() driver.Progress
	if mark := r.pendingMark(); mark != nil {
		at := mark()
		frozen = func() driver.Progress { return at }
	}

	// A goroutine that the handler has left running may have made a later mark in the meantime.
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.marked == call {
		r.mark = frozen
	}
}

// HasLast reports whether [Run.StoreLast] has anything to write.
func (r *Run) HasLast() bool { return r.Finished() || r.pendingMark() != nil }

// Last returns the pending mark, or else the stored checkpoint. It may call the function of [Run.Mark].
func (r *Run) Last() driver.Progress {
	if mark := r.pendingMark(); mark != nil {
		return mark()
	}

	return r.Stored()
}

// StoreLast writes the last checkpoint of a run that is over, after its other checkpoints have returned. With release,
// it releases the partition in the same transaction.
func (r *Run) StoreLast(ctx context.Context, release bool) error {
	owned := r.config.Ownership

	if r.writing.Acquire(ctx, exclusive) != nil {
		// The term has ended, so no request can succeed. The ownership is deleted with its lease.
		return context.Cause(ctx)
	}

	defer r.writing.Release(exclusive)

	// The caller has seen a pending mark. But while we waited for the checkpoints in flight, one of them may have
	// covered it, or ended with an unknown outcome.
	if !r.HasLast() {
		if release {
			return owned.Release(ctx, tenure.Position{})
		}

		return nil
	}

	r.mu.Lock()
	call := r.calls
	r.mu.Unlock()

	return r.write(r.Last(), call, func(c tenure.Checkpoint) error {
		c.State.Finished = r.Finished()

		// A part can finish without ever having a position, but the record needs an offset or a sequence number.
		c.EmptyOffset = c.State.Finished && c.Position.IsZero()

		if release {
			// A member's store returns as soon as ctx is canceled with the term. If it kept waiting, the response could
			// only say that the expired record is gone, and the member would forget that a part is done.
			return owned.ReleaseWithCheckpoint(ctx, c)
		}

		return owned.WriteCheckpoint(ctx, c)
	})
}
