package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestSource_FirstCallIsRetriedWhileTransient(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		source := func(context.Context) ([]string, error) {
			switch calls.Add(1) {
			case 1:
				return nil, tenure.Transient(errBroken)
			case 2:
				return nil, tenure.RetryAfter(time.Hour, errBroken)
			}
			return f.ids, nil
		}

		began := time.Now()
		handled := make(chan struct{})
		f.make("a", source, func(ctx context.Context, p *Partition) error {
			close(handled)
			return idleHandler(ctx, p)
		}).run()

		<-handled
		require.InDelta(t, time.Hour, time.Since(began), float64(5*time.Second))
	})
}

func TestSource_RetriesOfFirstCallEndWithRun(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		m := f.make("a", func(context.Context) ([]string, error) { return nil, tenure.Transient(errBroken) }, idleHandler)
		m.run()

		<-time.After(10 * time.Minute)
		require.Error(t, m.Ready())
		require.NoError(t, m.Alive(t.Context()))

		m.stop()
		<-m.done
		require.NoError(t, m.err)
	})
}
