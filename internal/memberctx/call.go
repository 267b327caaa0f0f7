package memberctx

import (
	"context"
	"errors"

	"github.com/tenure-go/tenure"
)

// Call gives a function of job.Whole access to drains and checkpoints while it runs. The workers of "tenure run" use
// it.
type Call interface {
	// Draining is closed when the part should be released, and when the call's context is canceled.
	Draining() <-chan struct{}

	// Position returns the part's latest checkpoint, including those of earlier calls that have failed.
	Position() tenure.Position

	// Checkpoint stores a position like [Run].Checkpoint. It restarts the stall limit, and a new position also resets the
	// part's attempts.
	Checkpoint(at tenure.Position) error

	// Mark sets the position to store with the release of the part.
	Mark(at tenure.Position)
}

// ErrStopped is the result of a [Call], or of a ledger's Apply, that stopped early because of a drain. Its work is left
// to the next owner, but the call has not failed.
var ErrStopped = errors.New("stopped before the work was done")

type callKey struct{}

// WithCall returns a context for a function of a job's handler.
func WithCall(ctx context.Context, c Call) context.Context {
	return context.WithValue(ctx, callKey{}, c)
}

// CallOf returns the call if ctx was passed to a function of a job's handler, and nil otherwise.
func CallOf(ctx context.Context) Call { //nolint:ireturn // Package job implements it.
	c, _ := ctx.Value(callKey{}).(Call)
	return c
}
