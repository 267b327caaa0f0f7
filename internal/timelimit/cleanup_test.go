package timelimit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestForCleanup(t *testing.T) {
	t.Parallel()
	const s, never = time.Second, time.Hour
	for _, test := range []struct {
		name               string
		canceled, deadline time.Duration // after the call begins
		want               time.Duration
		err                error
	}{
		{"canceled before", 0, never, CleanupGrace, context.Canceled},
		{"canceled during the call", 5 * s, never, 5*s + CleanupGrace, context.Canceled},
		{"a deadline that has passed", never, -s, CleanupGrace, context.DeadlineExceeded},
		{"a near deadline", never, s, s, context.DeadlineExceeded},
		{"a far deadline", never, 30 * s, 30 * s, context.DeadlineExceeded},
		{"canceled before, with a near deadline", 0, s, s, context.DeadlineExceeded},
		{"canceled shortly before the deadline", 4 * s, 5 * s, 5 * s, context.DeadlineExceeded},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				cause, began := errors.New("a cause"), time.Now()
				ctx, cancel := context.WithCancelCause(t.Context())
				defer time.AfterFunc(test.canceled, func() { cancel(cause) }).Stop()
				ctx, cancelDeadline := context.WithTimeout(ctx, test.deadline)
				defer cancelDeadline()
				synctest.Wait()

				late, done := ForCleanup(ctx)
				defer done()
				<-late.Done()
				require.Equal(t, test.want, time.Since(began))
				require.ErrorIs(t, context.Cause(late), test.err)
				require.NotErrorIs(t, context.Cause(late), cause)
			})
		})
	}
}
