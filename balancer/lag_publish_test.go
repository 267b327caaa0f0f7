package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// A member measures the lags every 30 s, but writes them only if they have changed.
func TestPublishLags_WritesNothingAtRest(t *testing.T) {
	simulate(t, 20, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, withConstantLag(0))
		<-time.After(2 * time.Minute)
		before := f.mirror.Snapshot()
		require.Len(t, before.Lags(), 20)

		<-time.After(5 * time.Minute)
		require.Equal(t, before.Revision, f.mirror.Snapshot().Revision)
	})
}

// A handler that keeps failing spends most of its time waiting for a restart. Its lag is published then too.
func TestPublishLags_FollowsFailingHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var broker lagBroker
		f.start("a", brokenHandler, broker.install)

		// The lag grows, and each figure is published within one interval.
		for lag := range int64(10) {
			broker.lag.Store(lag)
			<-time.After(35 * time.Second)
			require.Equal(t, map[string]*int64{"0": &lag}, f.mirror.Snapshot().Lags())
		}
	})
}

// A lag that cannot be measured is omitted. An earlier figure would hide a growing backlog.
func TestPublishLags_WithdrawsFiguresWhileLagHangs(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var broker lagBroker
		f.start("a", idleHandler, broker.install)
		<-time.After(time.Minute)
		require.Len(t, f.mirror.Snapshot().Lags(), 1)

		// The next call begins within 30 s, and is canceled after another 30 s.
		broker.isUnresponsive.Store(true)
		<-time.After(65 * time.Second)
		require.Empty(t, f.mirror.Snapshot().Lags())
	})
}

// Some clients take no context, and have a timeout of their own. While their broker is down, the calls for all
// partitions take longer than an interval together, although none of them hangs.
func TestPublishLags_CallsThatFailSlowlyAreNotHung(t *testing.T) {
	simulate(t, 64, func(t *testing.T, f *fleet) {
		const timeout = 7 * time.Second

		a := f.start("a", idleHandler, func(o *Options) {
			o.Lag = func(context.Context, string, tenure.Position) (int64, error) {
				<-time.After(timeout)
				return 0, context.DeadlineExceeded
			}
		})
		before := f.awaitBalanced(1)

		<-time.After(5 * time.Minute)
		after := f.mirror.Snapshot()

		// The member does not wait for its last calls.
		a.leave()
		<-time.After(timeout)

		require.Equal(t, before.Revision, after.Revision, "no partition is reported as slow")
	})
}

// If such calls were made for all partitions, the figures from before the outage would stay published for minutes.
func TestPublishLags_WithdrawsFiguresWhileCallsFailSlowly(t *testing.T) {
	simulate(t, 256, func(t *testing.T, f *fleet) {
		const timeout = 20 * time.Second

		var isDown atomic.Bool
		a := f.start("a", idleHandler, func(o *Options) {
			o.Lag = func(context.Context, string, tenure.Position) (int64, error) {
				if !isDown.Load() {
					return 0, nil
				}

				<-time.After(timeout)
				return 0, context.DeadlineExceeded
			}
		})
		<-time.After(time.Minute)
		require.Len(t, f.mirror.Snapshot().Lags(), 256)

		// The next calls begin within 30 s, and are canceled after another 30 s.
		isDown.Store(true)
		<-time.After(65*time.Second + timeout)
		published := len(f.mirror.Snapshot().Lags())

		// The member does not wait for its last calls.
		a.leave()
		<-time.After(timeout)

		require.Zero(t, published)
	})
}

// A figure counts only for the ownership under which it was measured.
func TestPublishLags_FigureEndsWithItsOwnership(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler, withConstantLag(0))
		f.await("the lags are published", func(s *groups.Snapshot) bool { return len(s.Lags()) == 2 })

		// One partition moves. The member's record still has both figures, but only one counts.
		f.start("b", idleHandler)
		moved := f.awaitBalanced(2)
		require.Len(t, moved.LagReports["a"].Lags, 2)
		require.Len(t, moved.Lags(), 1)

		// Nor would the other one count if the later claim had been the same member's.
		require.Len(t, asIfAllOwnedBy("a", moved).Lags(), 1)
	})
}

// Calls of Lag are canceled only once none has succeeded for 30 s. With one deadline for all, a member with many
// partitions and a slow broker would never measure them all.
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

func withConstantLag(lag int64) func(*Options) {
	return func(o *Options) {
		o.Lag = func(context.Context, string, tenure.Position) (int64, error) { return lag, nil }
	}
}

// lagBroker responds to calls of Options.Lag. While it is unresponsive, they block until they are canceled.
type lagBroker struct {
	lag            atomic.Int64
	isUnresponsive atomic.Bool
}

func (b *lagBroker) install(o *Options) {
	o.Lag = func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
		if b.isUnresponsive.Load() {
			<-ctx.Done()
		}

		return b.lag.Load(), ctx.Err()
	}
}

// asIfAllOwnedBy returns a copy of a snapshot in which one member has made all the claims.
func asIfAllOwnedBy(owner string, s *groups.Snapshot) *groups.Snapshot {
	changed := *s
	changed.Ownerships = s.Ownerships.Clone()
	for id, ownership := range s.Ownerships.All() {
		ownership.OwnerID = owner
		changed.Ownerships.Put(id, ownership)
	}

	return &changed
}
