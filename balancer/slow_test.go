package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// Only the lag distinguishes a plain handler that hangs from an idle one.
func TestHandler_IsSlowIfEventsWait(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		const hangs, isIdle, isBusy, hasMarkedAll = "0", "1", "2", "3"
		proceed := make(chan struct{})
		f.start("a", func(ctx context.Context, p *Partition) error {
			switch p.ID() {
			case hangs:
				select {
				case <-proceed:
				case <-ctx.Done():
				}
				p.Mark(tenure.At(1))
			case hasMarkedAll:
				p.Mark(tenure.At(999))
			case isBusy:
				for n := int64(0); ctx.Err() == nil; n++ {
					if err := p.Checkpoint(tenure.At(n)); err != nil {
						return err
					}
					<-time.After(10 * time.Second)
				}
			}
			return idleHandler(ctx, p)
		}, func(o *Options) {
			o.CheckpointInterval = 24 * time.Hour
			o.Lag = func(_ context.Context, partition string, after tenure.Position) (int64, error) {
				if partition == isIdle {
					return 0, nil
				}
				return 999 - after.SequenceNumber(), nil
			}
		})
		<-time.After(100 * time.Second)
		slow := f.mirror.Snapshot().Failures
		require.Len(t, slow, 1)
		require.Equal(t, 50, slow[hangs].Seconds)
		require.Contains(t, slow[hangs].Call, "events are waiting")

		close(proceed)
		<-time.After(2 * time.Second)
		require.Empty(t, f.mirror.Snapshot().Failures)
	})
}

// The member keeps the partition, because there is no other member, and cannot start another handler.
func TestHandler_IsSlowIfItIgnoresContext(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		proceed := make(chan struct{})
		var runs atomic.Int64
		f.start("a", func(ctx context.Context, p *Partition) error {
			if runs.Add(1) == 1 {
				<-proceed
			}
			for n := int64(0); ctx.Err() == nil; n++ {
				p.Mark(tenure.At(n))
				<-time.After(time.Second)
			}
			return nil
		}, func(o *Options) { o.StallLimit = 5 * time.Second })
		slow := f.await("the handler is slow", func(s *groups.Snapshot) bool { return s.Failures["0"].Seconds > 0 })
		require.Equal(t, "return after its context was canceled", slow.Failures["0"].Call)
		close(proceed)
		f.await("the record is deleted", func(s *groups.Snapshot) bool { return len(s.Failures) == 0 })
	})
}

// Nothing that the program's callbacks do keeps Run from returning.
func TestRun_DoesNotWaitForHungCallbacks(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"the first call of the source", "a later one", "Lag", "the handler"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				hangs, over := make(chan struct{}, 10), make(chan struct{})
				defer close(over)
				hangIn := func(where string) {
					if where == name {
						hangs <- struct{}{}
						<-over
					}
				}
				var calls atomic.Int64
				m := f.make("a", func(context.Context) ([]string, error) {
					if hangIn("the first call of the source"); calls.Add(1) > 1 {
						hangIn("a later one")
					}
					return f.ids, nil
				}, func(ctx context.Context, p *Partition) error {
					hangIn("the handler")
					return idleHandler(ctx, p)
				}, func(o *Options) {
					o.Lag = func(context.Context, string, tenure.Position) (int64, error) {
						hangIn("Lag")
						return 0, nil
					}
				})
				m.run()
				<-hangs
				<-time.After(5 * time.Minute)
				require.Empty(t, hangs, "calls pile up")
				m.end()
				select {
				case <-m.done:
				case <-time.After(m.options.DrainTimeout + stopTimeout(f.ttl) + 100*time.Millisecond): // for etcd
					require.Fail(t, "Run has not returned")
				}
				f.awaitEmpty()
			})
		})
	}
}
