package consume

import (
	"context"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
)

// resumedContext is a handler's context on a machine that may have been suspended. No timer has fired yet, so only a
// call of its own Err method notices that the lease has expired.
type resumedContext struct {
	context.Context

	expired *atomic.Bool
	cancel  context.CancelFunc
}

func (c resumedContext) Err() error {
	if c.expired.Load() {
		c.cancel()
	}

	return c.Context.Err()
}

func TestPrinter_PrintsNothingAfterLeaseExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &printTest{t: t, path: filepath.Join(t.TempDir(), "a"), stdout: &stdout{}, ended: make(chan error, 1)}
		p.Partition = balancertest.NewPartition("a", &balancertest.Options{})
		p.out = newOutput(p.stdout, zap.NewNop(), p.Drain)
		p.write(1)

		files, err := OpenFiles(filepath.Dir(p.path), Request{Log: zap.NewNop()})
		require.NoError(t, err)

		c := &filesConsumer{files: files, out: p.out, config: Config{Log: zap.NewNop()}}
		c.config.CheckpointCount = 1000
		c.config.CheckpointInterval = time.Minute

		var expired atomic.Bool
		go func() {
			p.ended <- p.Run(func(ctx context.Context, owned *balancer.Partition) error {
				ctx, cancel := context.WithCancel(ctx)
				defer cancel()

				return c.handle(resumedContext{Context: ctx, expired: &expired, cancel: cancel}, owned)
			})
		}()

		pass(time.Second)

		// The printer is waiting for lines. Those that arrive now are the next owner's.
		expired.Store(true)
		p.write(10)
		pass(time.Second)

		p.Drain()
		require.ErrorIs(t, <-p.ended, context.Canceled)
		require.Equal(t, 1, strings.Count(p.stdout.String(), "\n"))
	})
}
