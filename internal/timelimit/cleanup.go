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
//
// Ignoring the cancellation altogether would keep a program from stopping while etcd is unreachable. Nor can a call
// continue only if it has canceled ctx itself: ctx may be derived from the claim's context, so the call cannot tell.
func ForCleanup(ctx context.Context) (context.Context, context.CancelFunc) {
	extended := context.WithoutCancel(ctx)

	// A deadline that is still in the future is kept. The clock decides that, because timers fire late: ctx.Err may be
	// nil although the deadline has passed.
	cancelDeadline := func() {}
	deadline, hasDeadline := ctx.Deadline()
	hasPassed := hasDeadline && time.Until(deadline) <= 0
	if hasDeadline && !hasPassed {
		extended, cancelDeadline = context.WithDeadline(extended, deadline)
	}

	err := ctx.Err()
	if err == nil && hasPassed {
		err = context.DeadlineExceeded
	}

	// If ctx is already canceled, the grace starts now. It is a deadline, so the call can divide its time among its steps.
	if err != nil {
		extended, cancel := context.WithTimeoutCause(extended, CleanupGrace, expired(err))

		return extended, func() {
			cancel()
			cancelDeadline()
		}
	}

	// Otherwise it starts when ctx is canceled.
	extended, cancel := context.WithCancelCause(extended)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(CleanupGrace):
			cancel(expired(ctx.Err()))
		case <-extended.Done():
		}
	})

	return extended, func() {
		stop()
		cancel(nil)
		cancelDeadline()
	}
}

// expired returns the cause for a context whose extension has expired. It omits the original cause, because the cause
// of an ownership's context would read as the outcome of its release.
func expired(err error) error {
	return fmt.Errorf("%w, and no response within another %v", err, CleanupGrace)
}
