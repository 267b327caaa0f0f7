package lease

import (
	"context"
	"fmt"
	"sync"
)

// termContext is canceled when a term ends. Its Err detects this even if no timer has fired yet.
type termContext struct {
	context.Context

	term   *Term
	cancel context.CancelCauseFunc
}

// endWith returns a termContext. Its cancel function waits for the goroutine that follows the term.
func endWith(ctx context.Context, term *Term) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	bound := termContext{Context: ctx, term: term, cancel: cancel}

	// Err cancels the context with the right cause, so the goroutine only has to call it.
	var following sync.WaitGroup
	following.Go(func() {
		select {
		case <-term.Done():
			_ = bound.Err()
		case <-ctx.Done():
		}
	})

	return bound, func(cause error) {
		cancel(cause)
		following.Wait()
	}
}

// Err implements [context.Context]. If the process was paused until the lease expired, fn may call Err before any other
// goroutine has resumed. So Err checks the term, which reads the clock.
func (c termContext) Err() error {
	if err := c.term.Err(); err != nil {
		c.cancel(fmt.Errorf("%w: %w", ErrLockLost, err))
	}

	return c.Context.Err()
}
