package balancer

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/retry"
)

func TestLagRound_DeadBrokerHidesNoOtherLag(t *testing.T) {
	for name, hang := range map[string]func(context.Context){
		"respects its context": func(ctx context.Context) { <-ctx.Done() },
		"times out after 10 s": func(context.Context) { <-time.After(10100 * time.Millisecond) },
		"times out after 30 s": func(context.Context) { <-time.After(30100 * time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 192, func(t *testing.T, f *fleet) {
				var isDown atomic.Bool
				a := f.start("a", idleHandler, func(o *Options) {
					o.Lag = func(ctx context.Context, id string, _ tenure.Position) (int64, error) {
						if n, _ := strconv.Atoi(id); n%3 == 0 && isDown.Load() {
							hang(ctx)
							return 0, context.DeadlineExceeded
						}

						return 0, retry.Sleep(ctx, 5*time.Millisecond)
					}
				})
				<-time.After(time.Minute)

				// One of three brokers stops answering. Its figures are withdrawn, and all others stay known.
				isDown.Store(true)
				<-time.After(4 * time.Minute)

				known := make(map[int]bool)
				for range 60 {
					<-time.After(10 * time.Second)
					known[len(f.mirror.Snapshot().Lags())] = true
				}

				// It returns.
				isDown.Store(false)
				<-time.After(2 * time.Minute)
				require.Len(t, f.mirror.Snapshot().Lags(), 192)

				a.leave()
				require.Equal(t, map[int]bool{128: true}, known)
			})
		})
	}
}

// A round may end before it has reached any partition on the broker that is left.
func TestLagRound_FindsFewPartitionsThatAnswer(t *testing.T) {
	simulate(t, 96, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, func(o *Options) {
			o.Lag = func(ctx context.Context, id string, _ tenure.Position) (int64, error) {
				if n, _ := strconv.Atoi(id); n%32 != 0 {
					<-ctx.Done()
				}

				return 0, ctx.Err()
			}
		})
		<-time.After(15 * time.Minute)

		for range 10 {
			<-time.After(time.Minute)
			require.Len(t, f.mirror.Snapshot().Lags(), 3)
		}
	})
}

// Lag counts rows, on connections that the handlers need too. The database becomes slow, or stops answering.
func TestLagRound_SlowSourceGetsNoMoreCalls(t *testing.T) {
	for _, slow := range []time.Duration{3 * time.Second, 12 * time.Second, 25 * time.Second, time.Hour} {
		t.Run(fmt.Sprint(slow), func(t *testing.T) {
			simulate(t, 64, func(t *testing.T, f *fleet) {
				var mu sync.Mutex
				var running, peak int
				count := func(change int) int {
					mu.Lock()
					defer mu.Unlock()

					running += change
					peak = max(peak, running)
					return peak
				}

				var takes atomic.Int64
				f.start("a", idleHandler, func(o *Options) {
					o.Lag = func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
						count(1)
						defer count(-1)

						return 0, retry.Sleep(ctx, time.Duration(takes.Load()))
					}
				})
				<-time.After(time.Minute)

				takes.Store(int64(slow))
				<-time.After(10 * time.Minute)
				require.Equal(t, 8, count(0))
			})
		})
	}
}
