// Package cleanupctx derives contexts for calls that release or close something. Programs typically make such a call
// after their context is canceled, and the call itself may cancel it, so the call must briefly outlive the
// cancellation.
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
// The result is marked with [NoExtend], so nested cleanup calls extend the time only once.
func Context(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, marked := ctx.(noExtend); marked {
		return ctx, func() {}
	}
	extended, cancelDeadline := context.WithoutCancel(ctx), func() {}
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
		extended, cancel := context.WithTimeoutCause(extended, Limit, expired(err))
		return noExtend{extended}, func() { cancel(); cancelDeadline() }
	}
	extended, cancel := context.WithCancelCause(extended)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(Limit):
			cancel(expired(ctx.Err()))
		case <-extended.Done():
		}
	})
	return noExtend{extended}, func() { stop(); cancel(nil); cancelDeadline() }
}

// expired returns the cause for a context whose extension has run out. It omits the original cause, because the cause
// of an ownership's context would read as the outcome of its release.
func expired(err error) error { return fmt.Errorf("%w, and no response within another %v", err, Limit) }

// NoExtend returns a context that [Context] does not extend, for callers with their own time limit. Contexts derived
// from it are extended again.
func NoExtend(ctx context.Context) context.Context { return noExtend{ctx} }

type noExtend struct{ context.Context }
