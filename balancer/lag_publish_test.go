package balancer

import (
	"context"
	"errors"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// withLag makes Lag return the current value of lag. While that is negative, Lag hangs.
func withLag(lag *atomic.Int64) func(*Options) {
	return func(o *Options) {
		o.Lag = func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
			if lag.Load() < 0 {
				<-ctx.Done()
			}
			return lag.Load(), ctx.Err()
		}
	}
}

func TestPublishLags_WritesNothingAtRest(t *testing.T) {
	simulate(t, 20, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, withLag(new(atomic.Int64)))
		<-time.After(2 * time.Minute)
		before := f.mirror.Snapshot()
		require.Len(t, before.Lags(), 20)

		<-time.After(5 * time.Minute)
		require.Equal(t, before.Revision, f.mirror.Snapshot().Revision)
	})
}

func TestPublishLags_FollowsFailingHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var lag atomic.Int64
		f.start("a", func(context.Context, *Partition) error { return errors.New("no database") }, withLag(&lag))

		for want := range int64(10) {
			lag.Store(want)
			<-time.After(35 * time.Second)
			require.Equal(t, map[string]*int64{"0": &want}, f.mirror.Snapshot().Lags())
		}
	})
}

func TestPublishLags_WithdrawsFiguresWhileLagHangs(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var lag atomic.Int64
		f.start("a", idleHandler, withLag(&lag))
		<-time.After(time.Minute)
		require.Len(t, f.mirror.Snapshot().Lags(), 1)

		lag.Store(-1)
		<-time.After(65 * time.Second)
		require.Empty(t, f.mirror.Snapshot().Lags())
	})
}

func TestPublishLags_FigureEndsWithItsOwnership(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, withLag(new(atomic.Int64)))
		f.await("the lags are published", func(s *groups.Snapshot) bool { return len(s.Lags()) == 2 })

		// The member's record still has both figures when one partition has moved.
		f.start("b", idleHandler)
		moved := *f.awaitBalanced(2)
		require.Len(t, moved.LagReports["a"].Lags, 2)
		require.Len(t, moved.Lags(), 1)

		// Nor would the figure count if the partition had come back.
		moved.Ownerships = maps.Clone(moved.Ownerships)
		for id, o := range moved.Ownerships {
			o.OwnerID = "a"
			moved.Ownerships[id] = o
		}
		require.Len(t, moved.Lags(), 1)
	})
}

func TestPublishLags_CoversAllPartitionsIfLagIsSlow(t *testing.T) {
	simulate(t, 40, func(t *testing.T, f *fleet) {
		// Eight calls at a time take 35 s for all partitions.
		f.start("a", idleHandler, func(o *Options) {
			o.Lag = func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
				return 5, retry.Sleep(ctx, 7*time.Second)
			}
		})

		<-time.After(5 * time.Minute)
		require.Len(t, f.mirror.Snapshot().Lags(), 40)
	})
}
