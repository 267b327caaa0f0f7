package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// A handler restarts when the delay that it has requested is over, even if the member claims the partition again
// before that.
func TestRetryAfter_DelaysRestartOfHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		const delay = 10 * time.Minute
		f.ttl = longTTL
		calls := f.startFailing(tenure.RetryAfter(delay, errBroken))
		due := (<-calls).Add(delay)

		// It has failed only once, but the partition must not look healthy for all that time.
		failure := f.awaitFailure("one failure is published", func(r groups.Failure) bool { return r.Count == 1 })
		require.Equal(t, errBroken.Error(), failure.Error)

		// The member loses its lease, and claims the partition again.
		f.revokeLease(f.members[0])
		f.awaitUnowned()
		f.awaitOwned("a", 1)

		require.WithinRange(t, <-calls, due, due.Add(time.Second))
	})
}

// A requested delay is a minimum. Each restart is a claim, so a tiny delay would otherwise flood etcd.
func TestRetryAfter_DoesNotShortenBackoffOfHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		calls := f.startFailing(tenure.RetryAfter(time.Millisecond, errBroken))

		<-time.After(time.Minute)
		require.Greater(t, len(calls), 1)
		require.Less(t, len(calls), 10)
	})
}

// A handler at a rate limit works for a moment in most runs. A run that gets nothing done must not wait as if none had.
func TestRetryAfter_ProgressRestartsBackoffOfHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		f.start("a", func(_ context.Context, p *Partition) error {
			if n := calls.Add(1); n%2 == 0 {
				p.Mark(tenure.At(n))
			}

			return tenure.RetryAfter(time.Second, errBroken)
		}, withoutLog)

		// Each pair of runs waits for 1 s, and for up to 2 s.
		<-time.After(time.Minute)
		require.GreaterOrEqual(t, calls.Load(), int64(38))
	})
}

// An operator's reset may have removed the reason for a requested delay, so the handler restarts immediately.
func TestRetryAfter_EndsWhenPartitionIsTakenAway(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		calls := f.startFailing(tenure.RetryAfter(time.Hour, errBroken))
		<-calls
		<-time.After(time.Minute)

		f.resetToEvent3()
		require.WithinDuration(t, time.Now(), <-calls, time.Second)
	})
}

// A source that has requested a delay is not called before it is over, even if the member has a reason to.
func TestRetryAfter_DelaysLaterCallsOfSource(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		const delay = 10 * time.Minute
		f.ttl = longTTL

		// The source works at the start, and then asks for a delay.
		var hasStarted atomic.Bool
		calls := make(chan time.Time, 1000)
		f.make("a", func(context.Context) ([]string, error) {
			if !hasStarted.Swap(true) {
				return f.ids, nil
			}

			calls <- time.Now()
			return nil, tenure.RetryAfter(delay, errBroken)
		}, idleHandler, withoutLog).run()
		due := (<-calls).Add(delay)

		// The group gets a new partition, which calls for a refresh. The member tells the planner what it knows instead.
		require.NoError(t, f.observer.AddPartitions(soon(t), f.group, []string{"1"}))
		f.await("the member lacks the partition", func(s *groups.Snapshot) bool { return len(s.Members["a"].Lacks) == 1 })

		require.WithinRange(t, <-calls, due, due.Add(time.Minute))
	})
}

// A requested delay is also only a minimum while a member retries the first call of its source.
func TestRetryAfter_DoesNotShortenBackoffOfFirstListing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		f.make("a", func(context.Context) ([]string, error) {
			calls.Add(1)
			return nil, tenure.RetryAfter(100*time.Millisecond, errBroken)
		}, idleHandler, withoutLog).run()

		<-time.After(time.Minute)
		require.Greater(t, calls.Load(), int64(1))
		require.Less(t, calls.Load(), int64(20))
	})
}

// A delay that Lag requests applies only to the partition of that call.
func TestRetryAfter_DelaysLagOfOnePartition(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		const delay = 10 * time.Minute
		f.ttl = longTTL

		// Lag asks for a delay in one of two partitions.
		delayedCalls := make(chan time.Time, 1000)
		var otherCalls atomic.Int64
		f.start("a", idleHandler, withoutLog, func(o *Options) {
			o.Lag = func(_ context.Context, partition string, _ tenure.Position) (int64, error) {
				if partition != "0" {
					otherCalls.Add(1)
					return 0, nil
				}

				delayedCalls <- time.Now()
				return 0, tenure.RetryAfter(delay, errBroken)
			}
		})
		due := (<-delayedCalls).Add(delay)

		// While that one waits, the other is measured every 30 s.
		require.WithinRange(t, <-delayedCalls, due, due.Add(time.Minute))
		require.GreaterOrEqual(t, otherCalls.Load(), int64(20))
	})
}

// The loss of a partition ends the current delay, but its failures still count.
func TestLose_EndsRestartDelayButKeepsBackoff(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		calls := f.startFailing(errBroken)
		awaitLongBackoff(calls)

		// An operator resets the checkpoint, and the handler restarts immediately.
		f.resetToEvent3()
		reset := time.Now()
		require.WithinDuration(t, reset, <-calls, time.Second)

		// That has not helped, and the member claims no more often than before.
		require.Greater(t, (<-calls).Sub(reset), 30*time.Second)
	})
}

// An operator who has removed the cause of the failures must not have to wait for the backoff.
func TestBackoff_EndsWhenOperatorIntervenes(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, intervene := range map[string]func(*fleet){
		"reset":            (*fleet).resetToEvent3,
		"retry":            (*fleet).retryPartition0,
		"pause and resume": (*fleet).pauseAndResumePartition0,
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				calls := f.startFailing(errBroken)
				f.awaitOwned("a", 1)

				// Another member is idle, but cordoned, so the partition will come back to the first one.
				f.start("b", brokenHandler, withoutLog)
				require.NoError(t, admin.SetControl(soon(t), f.observer.Store, f.group, groups.Cordon, groups.Control{}, "b"))
				awaitLongBackoff(calls)

				intervene(f)
				require.WithinDuration(t, time.Now(), <-calls, time.Second)
			})
		})
	}
}

// startFailing starts member a, whose handler always returns err, and returns the times of its calls.
func (f *fleet) startFailing(err error) <-chan time.Time {
	f.t.Helper()
	calls := make(chan time.Time, 1000)
	f.start("a", func(context.Context, *Partition) error {
		calls <- time.Now()
		return err
	}, withoutLog)

	return calls
}

// awaitLongBackoff waits until a handler has failed so often that its restart delay is at least 30 s, and until the
// first 5 s of that delay have passed.
func awaitLongBackoff(calls <-chan time.Time) {
	for range 8 {
		<-calls
	}

	<-time.After(5 * time.Second)
}

// retryPartition0 deletes the partition's ownership, as an operator's retry does.
func (f *fleet) retryPartition0() {
	f.t.Helper()
	require.NoError(f.t, admin.DeleteOwnerships(soon(f.t), f.observer.Store, f.mirror.Snapshot().Ownerships.Get("0")))
}

func (f *fleet) pauseAndResumePartition0() {
	f.t.Helper()
	require.NoError(f.t, admin.Pause(soon(f.t), f.observer.Store, f.mirror.Snapshot(), groups.Control{}, "0"))
	require.NoError(f.t, admin.Resume(soon(f.t), f.observer.Store, f.awaitUnowned(), "0"))
}
