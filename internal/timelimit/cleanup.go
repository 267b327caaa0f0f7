package timelimit

import (
	"context"
	"fmt"
	"time"
)

// CleanupGrace is how long a call continues after its context was canceled.
const CleanupGrace = 2 * time.Second

// ForCleanup returns the context for a call that releases or closes something. It is canceled [CleanupGrace] after ctx,
// or at ctx's deadline if that comes first. A deadline that has already passed counts as a cancellation.
//
// Programs typically make such a call after their context is canceled, and the call itself may cancel it.
//
// Extensions add up, so only the outermost function of a call may use it, and must pass the result to the others.
func ForCleanup(ctx context.Context) (context.Context, context.CancelFunc) {
	extended := context.WithoutCancel(ctx)
	cancelDeadline := func() {}
	deadline, bounded := ctx.Deadline()
	passed := bounded && time.Until(deadline) <= 0 // ctx.Err may still be nil, because timers fire late.
	if bounded && !passed {
		extended, cancelDeadline = context.WithDeadline(extended, deadline)
	}

	if err := ctx.Err(); err != nil || passed {
		if err == nil {
			err = context.DeadlineExceeded
		}

		// A deadline lets the call divide its time among its steps.
		extended, cancel := context.WithTimeoutCause(extended, CleanupGrace, expired(err))
		return extended, func() { cancel(); cancelDeadline() }
	}

	extended, cancel := context.WithCancelCause(extended)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(CleanupGrace):
			cancel(expired(ctx.Err()))
		case <-extended.Done():
		}
	})

	return extended, func() { stop(); cancel(nil); cancelDeadline() }
}

// expired returns the cause for a context whose extension has run out. It omits the original cause, because the cause
// of an ownership's context would read as the outcome of its release.
func expired(err error) error {
	return fmt.Errorf("%w, and no response within another %v", err, CleanupGrace)
}
