// Package cleanupctx implements the rule for calls that release or close something. Programs make such calls when their
// context is canceled, and the call itself may cancel it. So the call outlives the cancellation for a short time.
package cleanupctx

import (
	"context"
	"fmt"
	"time"
)

// Limit is how long a call continues after its context was canceled.
const Limit = 2 * time.Second

// Context returns the context for a call that releases or closes something. It is canceled [Limit] after ctx, or at
// ctx's deadline if that comes first. A deadline that has already passed counts as a cancellation.
//
// The result is marked with [Off], so a call that passes it to other such calls lingers only once.
func Context(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, isOff := ctx.(off); isOff {
		return ctx, func() {}
	}
	late, cancelDeadline := context.WithoutCancel(ctx), func() {}
	deadline, bounded := ctx.Deadline()
	passed := bounded && time.Until(deadline) <= 0 // ctx.Err may still be nil, because timers fire late.
	if bounded && !passed {
		late, cancelDeadline = context.WithDeadline(late, deadline)
	}
	if err := ctx.Err(); err != nil || passed {
		if err == nil {
			err = context.DeadlineExceeded
		}
		// A deadline lets the call divide its time among its steps.
		late, cancel := context.WithTimeoutCause(late, Limit, expired(err))
		return off{late}, func() { cancel(); cancelDeadline() }
	}
	late, cancel := context.WithCancelCause(late)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(Limit):
			cancel(expired(ctx.Err()))
		case <-late.Done():
		}
	})
	return off{late}, func() { stop(); cancel(nil); cancelDeadline() }
}

// expired returns the cause of a context that has lingered in vain. It omits the original cause: that of an ownership's
// context would read as the outcome of its release.
func expired(err error) error { return fmt.Errorf("%w, and no response within another %v", err, Limit) }

// Off returns a context that [Context] does not extend, for a caller that has a time limit of its own. Contexts that
// are derived from it are extended again.
func Off(ctx context.Context) context.Context { return off{ctx} }

type off struct{ context.Context }
