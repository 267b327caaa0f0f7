// Package clock provides the clocks that measure how long a lease can be trusted. Unlike Go's monotonic clock and
// timers, they keep running while the machine is suspended.
package clock

import (
	"context"
	"time"
)

// Clock returns the time since an arbitrary origin. It is monotonic.
type Clock func() time.Duration

type key struct{}

// With returns a context that overrides the clock. Tests use it for simulated time and faulty clocks.
func With(ctx context.Context, c Clock) context.Context { return context.WithValue(ctx, key{}, c) }

// Of returns the clock that the context carries, or the machine's clock if it carries none.
func Of(ctx context.Context) Clock {
	if c, ok := ctx.Value(key{}).(Clock); ok {
		return c
	}
	return Boot()
}
