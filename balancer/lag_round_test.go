package balancer

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
	parallelUnlessRealEtcd(t)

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
		isDead := func(id string) bool { return !slices.Contains([]string{"0", "32", "64"}, id) }

		// The other partitions' handlers keep failing too.
		handler := func(ctx context.Context, p *Partition) error {
			if isDead(p.ID()) && retry.Sleep(ctx, 30*time.Second) == nil {
				return errors.New("the broker is down")
			}

			return idleHandler(ctx, p)
		}

		f.start("a", handler, func(o *Options) {
			o.Lag = func(ctx context.Context, id string, _ tenure.Position) (int64, error) {
				if isDead(id) {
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
	parallelUnlessRealEtcd(t)

	for _, slow := range []time.Duration{3 * time.Second, 12 * time.Second, 25 * time.Second, time.Hour} {
		t.Run(fmt.Sprint(slow), func(t *testing.T) {
			simulate(t, 64, func(t *testing.T, f *fleet) {
				var calls callCounter
				var takes atomic.Int64
				f.start("a", idleHandler, func(o *Options) {
					o.Lag = func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
						calls.add(1)
						defer calls.add(-1)

						return 0, retry.Sleep(ctx, time.Duration(takes.Load()))
					}
				})
				<-time.After(time.Minute)

				takes.Store(int64(slow))
				<-time.After(10 * time.Minute)
				require.Equal(t, 8, calls.takePeak())
			})
		})
	}
}

// A database shares its CPU among the queries, so that eight take 22 s, and more time out. But a quarter of the
// partitions are empty, and make the others look dead.
func TestLagRound_OverloadedSourceRecovers(t *testing.T) {
	simulate(t, 64, func(t *testing.T, f *fleet) {
		var calls callCounter
		query := func(ctx context.Context, id string, _ tenure.Position) (int64, error) {
			if n, _ := strconv.Atoi(id); n%4 == 0 {
				return 0, nil
			}

			ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
			defer cancel()

			calls.add(1)
			defer calls.add(-1)

			for left := 22 * time.Second; left > 0 && retry.Sleep(ctx, time.Second) == nil; {
				left -= 8 * time.Second / time.Duration(max(8, calls.add(0)))
			}

			return 0, ctx.Err()
		}

		f.start("a", idleHandler, func(o *Options) { o.Lag = query })
		<-time.After(10 * time.Minute)
		calls.takePeak()

		<-time.After(10 * time.Minute)
		require.Equal(t, 8, calls.takePeak())
		require.Len(t, f.mirror.Snapshot().Lags(), 64)
	})
}

// callCounter counts concurrent calls.
type callCounter struct {
	mu            sync.Mutex
	running, peak int
}

func (c *callCounter) add(change int) (running int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.running += change
	c.peak = max(c.peak, c.running)

	return c.running
}

// takePeak returns the most calls that have run concurrently since its last call.
func (c *callCounter) takePeak() int {
	c.mu.Lock()
	defer c.mu.Unlock()

	peak := c.peak
	c.peak = c.running

	return peak
}
