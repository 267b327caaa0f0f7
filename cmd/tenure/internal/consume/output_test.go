package consume

import (
	"bytes"
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

// resumedContext is a handler's context on a machine that was suspended. No timer has fired yet, so only a call of its
// own Err method notices that the lease has expired.
type resumedContext struct {
	context.Context

	cancel context.CancelFunc
}

func (c resumedContext) Err() error {
	c.cancel()
	return c.Context.Err()
}

func TestOutput_PrintsNothingAfterLeaseExpiry(t *testing.T) {
	t.Parallel()

	var printed bytes.Buffer
	out := newOutput(&printed, zap.NewNop(), func() {})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// These events are the next owner's.
	err := out.printEvents(resumedContext{Context: ctx, cancel: cancel}, 10, func(int) *event { return &event{} })
	require.ErrorIs(t, err, context.Canceled)
	require.Empty(t, printed.String())
}
