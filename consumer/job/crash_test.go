package job

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
)

// putCrashes writes the record that processes leave behind if they die in each call for a part.
func (f *fleet) putCrashes(part string, crashes int) {
	f.t.Helper()
	f.put("control/attempts/"+part, fmt.Sprintf(`{"count":%d,"crashes":%d,"running":"x"}`, crashes, crashes-1))
}

// startCrashing starts a process that dies when its handler calls crash. It waits until the process has died and its
// lease has expired, and then returns nil. If Run returns first, it returns the process.
func (f *fleet) startCrashing(id string, handler func(crash func()) Handler, changes ...func(*Options)) *process {
	f.t.Helper()
	client, link := f.sim.Client()
	crashed := make(chan struct{})
	crash := sync.OnceFunc(func() {
		link.Cut(etcdsim.ToServer)
		close(crashed)
	})

	p := f.startWith(client, id, balancer.Fixed(f.ids...), handler(crash), changes...)
	select {
	case <-p.done:
		return p
	case <-crashed:
	}

	p.stop()
	<-p.done
	f.await("the process is gone", func(s *groups.Snapshot) bool { return len(s.Members) == 0 })
	return nil
}

// etcd is unavailable for longer than the TTL during several calls in a row. The process survives.
func TestCrashes_OutageDoesNotCount(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const outages = 2 * isolateAfter
		client, link := f.sim.Client()
		var calls tally
		p := f.startWith(client, "a", balancer.Fixed("0"), Whole(func(ctx context.Context, part Part) error {
			if calls.add(part.ID) > outages {
				return nil
			}
			link.Refuse()
			time.AfterFunc(30*time.Second, link.Heal)
			return work(ctx, time.Hour)
		}), maxAttempts(1))
		require.NoError(t, p.result())
		require.Equal(t, outages+1, calls.all()["0"])
		require.Zero(t, p.logged("runs in isolation"))
	})
}

// The drain timeout cancels a call during a brief etcd outage. The process still records that it has survived.
func TestCrashes_DrainTimeoutDoesNotCount(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		client, link := f.sim.Client()
		begun := make(chan struct{})
		p := f.startWith(client, "a", balancer.Fixed("0"), Whole(func(ctx context.Context, _ Part) error {
			close(begun)
			<-ctx.Done()
			link.Refuse()
			time.AfterFunc(4*endTimeout, link.Heal)
			return ctx.Err()
		}))
		<-begun
		p.stop()
		require.ErrorIs(t, p.result(), context.Canceled)
		f.await("the attempt is taken back", func(s *groups.Snapshot) bool { return len(s.Controls.Attempted) == 0 })
	})
}

// Some parts need too much memory, and a supervisor restarts the process after each crash. They must not revive each
// other, and the parts that merely run alongside them must be done.
func TestRun_EndsAlthoughPartsCrashProcess(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ crashing, attempts int }{{1, 2}, {1, 3}, {2, 2}, {2, 3}, {2, 5}} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			run(t, test.crashing+2, func(t *testing.T, f *fleet) {
				var calls tally
				handler := func(crash func()) Handler {
					return Whole(func(ctx context.Context, part Part) error {
						calls.add(part.ID)
						if part.ID >= strconv.Itoa(test.crashing) {
							return work(ctx, 20*time.Second)
						}
						if work(ctx, 5*time.Second) == nil {
							crash()
						}
						return work(ctx, time.Hour)
					})
				}

				var last *process
				for crashes := 0; last == nil; crashes++ {
					require.LessOrEqual(t, crashes, test.crashing*test.attempts)
					last = f.startCrashing("p"+strconv.Itoa(crashes), handler, maxAttempts(test.attempts), parallelism(4))
				}

				require.Len(t, last.failed(), test.crashing)
				for _, id := range f.ids[:test.crashing] {
					require.Contains(t, last.failed()[id], "the process died")
					require.Equal(t, test.attempts, calls.all()[id])
				}
			})
		})
	}
}

// A long part survives more crashes than it has attempts, because it stores steps in between.
func TestRun_StepsResetCrashes(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		handler := func(crash func()) Handler {
			calls := 0
			return Steps(func(ctx context.Context, _ Part, n *int) (bool, error) {
				if calls++; calls == 2 {
					crash()
					return false, work(ctx, time.Hour)
				}
				*n++
				return *n == 5, nil
			})
		}

		var last *process
		for i := 0; last == nil; i++ {
			last = f.startCrashing("p"+strconv.Itoa(i), handler, maxAttempts(2))
		}
		require.NoError(t, last.result())
	})
}

// A worker reports the position that it has started from, and then crashes the process.
func TestRun_RepeatedPositionDoesNotResetCrashes(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		handler := func(crash func()) Handler {
			return Interruptible(func(ctx context.Context, _ Part, call *Call) (bool, error) {
				if err := call.Checkpoint(tenure.At(7)); err != nil {
					return false, err
				}
				crash()
				return true, work(ctx, time.Hour)
			})
		}

		var last *process
		for crashes := 0; last == nil; crashes++ {
			require.LessOrEqual(t, crashes, 3)
			last = f.startCrashing("p"+strconv.Itoa(crashes), handler, maxAttempts(3))
		}
		require.Len(t, last.failed(), 1)
	})
}

// After a lost lease, a process's parts have no owner for a moment. That is no crash, and no other process takes them.
func TestCrashes_RestartOfEtcdDoesNotCount(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		var calls tally
		start := func(id string) *process {
			return f.start(id, Whole(func(ctx context.Context, part Part) error {
				calls.add(id + "/" + part.ID)
				return work(ctx, time.Minute)
			}), maxAttempts(1), parallelism(4))
		}

		a := start("a")
		b := start("b")
		f.awaitOwned(4)
		<-time.After(time.Second)

		f.sim.Stop()
		<-time.After(13 * time.Second)
		f.sim.Start()

		// Each part was interrupted once, and then done by the same process.
		require.NoError(t, a.result())
		require.NoError(t, b.result())
		require.Equal(t, []int{2, 2, 2, 2}, slices.Collect(maps.Values(calls.all())))
	})
}
