package job

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
)

// hooks is the ledger of a part with one step. It calls hook with the name of each method.
type hooks struct {
	hook func(method string)
}

func (h hooks) Step(context.Context) (bool, string, error) {
	h.hook("Step")
	return true, "", nil
}

func (h hooks) Done(context.Context) (bool, error) {
	h.hook("Done")
	return true, nil
}

func (hooks) Attach(driver.LedgerOwner) {}
func (h hooks) Close() error {
	h.hook("Close")
	return nil
}

// Whichever call hangs, it is logged, and a shutdown waits only for the drain timeout and the stop timeout. It is
// published too, unless the process does not own the part.
func TestSlowCall_IsReportedForEachMethod(t *testing.T) {
	t.Parallel()
	for method, seconds := range map[string]int{"open": 12, "Step": 12, "Close": 12, "Done": 0} {
		t.Run(method, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				hangs, over := make(chan struct{}), make(chan struct{})
				defer close(over)
				began := sync.OnceFunc(func() { close(hangs) })
				ledger := hooks{hook: func(called string) {
					if called == method {
						began()
						<-over
					}
				}}
				p := f.start("a", WithLedger(func(context.Context, Part) (driver.PartLedger, error) {
					ledger.hook("open")
					return ledger, nil
				}))
				<-hangs
				<-time.After(13 * time.Second)
				require.Equal(t, 1, p.logged("half of the drain timeout"))
				require.Equal(t, seconds, f.mirror.Snapshot().Failures["0"].Seconds)

				stopped := time.Now()
				p.stop()
				require.Error(t, p.result())
				require.Less(t, time.Since(stopped), 26*time.Second+100*time.Millisecond) // for etcd
			})
		})
	}
}

// A worker of "tenure run" is one call. It is slow only when it stores no checkpoints.
func TestSlowCall_IsNotReportedWhileCheckpointing(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		p := f.start("a", Interruptible(func(ctx context.Context, _ Part, call *Call) (bool, error) {
			for n, seconds := range []int{10, 10, 10, 15, 10} {
				assert.NoError(t, work(ctx, time.Duration(seconds)*time.Second))
				assert.NoError(t, call.Checkpoint(tenure.At(int64(n))))
			}
			return true, nil
		}))
		require.NoError(t, p.result())
		require.Equal(t, 1, p.logged("half of the drain timeout"))
	})
}
