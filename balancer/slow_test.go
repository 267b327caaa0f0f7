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

// A plain handler is reported as slow if it makes no progress while events are waiting. Only the lag distinguishes a
// handler that hangs from an idle one.
func TestHandler_IsSlowIfEventsWait(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		const hangs, isIdle, isBusy, hasMarkedAll = "0", "1", "2", "3"

		// One partition is empty, and the others have events up to 999.
		lag := func(_ context.Context, partition string, after tenure.Position) (int64, error) {
			if partition == isIdle {
				return 0, nil
			}
			return 999 - after.SequenceNumber(), nil
		}

		// Each partition's handler behaves as its name says.
		unblock := make(chan struct{})
		f.start("a", func(ctx context.Context, p *Partition) error {
			switch p.ID() {
			case hangs:
				select {
				case <-unblock:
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
			o.Lag = lag
			o.CheckpointInterval = 24 * time.Hour // No mark is stored, so even hasMarkedAll has a lag.
		})

		// Only the handler that hangs is reported. Its duration starts at half of the drain timeout, and has doubled twice.
		<-time.After(100 * time.Second)
		slow := f.mirror.Snapshot().Failures
		require.Len(t, slow, 1)
		require.Equal(t, 50, slow[hangs].Seconds)
		require.Contains(t, slow[hangs].Call, "events are waiting")

		// It makes progress, and the report is withdrawn.
		close(unblock)
		<-time.After(2 * time.Second)
		require.Empty(t, f.mirror.Snapshot().Failures)
	})
}

// A handler that ignores its canceled context is reported as slow. No other run can start on its member, so without
// another member, the partition is not handled until it returns.
func TestHandler_IsSlowIfItIgnoresContext(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The first run hangs, even after the stall limit has canceled its context. Later runs make progress.
		unblock := make(chan struct{})
		var runs atomic.Int64
		f.start("a", func(ctx context.Context, p *Partition) error {
			if runs.Add(1) == 1 {
				<-unblock
			}

			for n := int64(0); ctx.Err() == nil; n++ {
				p.Mark(tenure.At(n))
				<-time.After(time.Second)
			}
			return nil
		}, func(o *Options) { o.StallLimit = 5 * time.Second })

		// The report says what the member is waiting for.
		slow := f.await("the handler is slow", func(s *groups.Snapshot) bool { return s.Failures["0"].Seconds > 0 })
		require.Equal(t, "return after its context was canceled", slow.Failures["0"].Call)

		// The handler returns, and the next run works.
		close(unblock)
		f.await("the record is deleted", func(s *groups.Snapshot) bool { return len(s.Failures) == 0 })
	})
}

// A callback that never returns is not called again, and does not keep Run from returning.
func TestRun_DoesNotWaitForHungCallbacks(t *testing.T) {
	parallelUnlessRealEtcd(t)

	for name, makeItHang := range map[string]func(*programCallbacks, func()){
		"the first call of the source": func(c *programCallbacks, hang func()) { c.onEachListing = hang },
		"a later one":                  func(c *programCallbacks, hang func()) { c.onLaterListing = hang },
		"Lag":                          func(c *programCallbacks, hang func()) { c.onLag = hang },
		"the handler":                  func(c *programCallbacks, hang func()) { c.onHandler = hang },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				hungCalls := make(chan struct{}, 10)
				testOver := make(chan struct{})
				defer close(testOver)

				// One callback ignores its context, and hangs until the test is over.
				var callbacks programCallbacks
				makeItHang(&callbacks, func() {
					hungCalls <- struct{}{}
					<-testOver
				})
				m := callbacks.start(f)
				receive(t, hungCalls, "the callback is called")

				// No further call joins it.
				<-time.After(5 * time.Minute)
				require.Empty(t, hungCalls, "calls pile up")

				// The member leaves in time, and removes its records.
				const forEtcd = 100 * time.Millisecond
				stopped := time.Now()
				m.end()
				receive(t, m.done, "Run returns")
				require.LessOrEqual(t, time.Since(stopped), m.options.DrainTimeout+stopTimeout(f.ttl)+forEtcd)
				f.awaitEmpty()
			})
		})
	}
}

// programCallbacks is what a program does at the start of each callback. A nil function does nothing.
type programCallbacks struct {
	onEachListing, onLaterListing, onLag, onHandler func()
}

// start starts a member with a source, a Lag and an idle handler that call c's functions.
func (c *programCallbacks) start(f *fleet) *testMember {
	f.t.Helper()
	call := func(do func()) {
		if do != nil {
			do()
		}
	}

	var listings atomic.Int64
	source := func(context.Context) ([]string, error) {
		call(c.onEachListing)
		if listings.Add(1) > 1 {
			call(c.onLaterListing)
		}
		return f.ids, nil
	}
	handler := func(ctx context.Context, p *Partition) error {
		call(c.onHandler)
		return idleHandler(ctx, p)
	}

	m := f.make("a", source, handler, func(o *Options) {
		o.Lag = func(context.Context, string, tenure.Position) (int64, error) {
			call(c.onLag)
			return 0, nil
		}
	})
	m.run()
	return m
}
