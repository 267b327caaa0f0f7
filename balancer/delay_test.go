package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// startFailing starts member a, whose handler always returns err, and returns the times of its calls.
func (f *fleet) startFailing(err error) <-chan time.Time {
	calls := make(chan time.Time, 1000)
	f.start("a", func(context.Context, *Partition) error {
		calls <- time.Now()
		return err
	}, withoutLog)

	return calls
}

// takeAway resets the checkpoint of partition 0, as an operator does while it has an owner.
func (f *fleet) takeAway() {
	f.t.Helper()
	reset := tenure.Checkpoint{Group: f.group, PartitionID: "0", Position: tenure.At(3)}
	require.NoError(f.t, f.observer.RewriteCheckpoints(soon(f.t), f.mirror.Snapshot(), []tenure.Checkpoint{reset},
		&groups.RewriteOptions{TakeAway: true}))
}

func TestRetryAfter_DelaysRestartOfHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		calls := f.startFailing(tenure.RetryAfter(10*time.Minute, errBroken))
		first := <-calls

		// It has failed only once, but the partition must not look healthy for all that time.
		found := f.awaitCondition("the failure is published", func(f groups.Failure) bool { return f.Count == 1 })
		require.Equal(t, errBroken.Error(), found.Error)

		// The member loses its lease, and claims the partition again.
		_, err := f.client.Revoke(soon(t), clientv3.LeaseID(f.simulated.LeaseOf(f.key("ownership", "0"))))
		require.NoError(t, err)
		f.awaitUnowned()
		f.awaitOwned("a", 1)

		require.WithinRange(t, <-calls, first.Add(10*time.Minute), first.Add(10*time.Minute+time.Second))
	})
}

func TestRetryAfter_DoesNotShortenBackoffOfHandler(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		calls := f.startFailing(tenure.RetryAfter(time.Millisecond, errBroken))
		<-time.After(time.Minute)
		require.Less(t, len(calls), 10)
	})
}

func TestRetryAfter_EndsWhenPartitionIsTakenAway(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		calls := f.startFailing(tenure.RetryAfter(time.Hour, errBroken))
		<-calls
		<-time.After(time.Minute)

		f.takeAway()
		require.WithinDuration(t, time.Now(), <-calls, time.Second)
	})
}

func TestLose_EndsRestartDelayButKeepsBackoff(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The handler has failed so often that its next restart is at least 30 s away.
		f.ttl = longTTL
		calls := f.startFailing(errBroken)
		for range 8 {
			<-calls
		}
		<-time.After(5 * time.Second)

		// An operator resets the checkpoint.
		f.takeAway()
		taken := time.Now()
		require.WithinDuration(t, taken, <-calls, time.Second)

		// That has not helped, and the member claims no more often than before.
		require.Greater(t, (<-calls).Sub(taken), 30*time.Second)
	})
}

func TestBackoff_EndsWhenOperatorIntervenes(t *testing.T) {
	t.Parallel()

	for name, intervene := range map[string]func(*testing.T, *fleet){
		"reset": func(_ *testing.T, f *fleet) { f.takeAway() },
		"retry": func(t *testing.T, f *fleet) {
			require.NoError(t, admin.DeleteOwnerships(soon(t), f.observer.Store, f.mirror.Snapshot().Ownerships["0"]))
		},
		"pause and resume": func(t *testing.T, f *fleet) {
			require.NoError(t, admin.Pause(soon(t), f.observer.Store, f.mirror.Snapshot(), groups.Control{}, "0"))
			require.NoError(t, admin.Resume(soon(t), f.observer.Store, f.awaitUnowned(), "0"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				// The handler has failed so often that its next restart is at least 30 s away. Another member is idle.
				f.ttl = longTTL
				calls := f.startFailing(errBroken)
				f.awaitOwned("a", 1)
				f.start("b", func(context.Context, *Partition) error { return errBroken }, withoutLog)
				require.NoError(t, admin.SetControl(soon(t), f.observer.Store, f.group, groups.Cordon, groups.Control{}, "b"))

				for range 8 {
					<-calls
				}
				<-time.After(5 * time.Second)

				intervene(t, f)
				require.WithinDuration(t, time.Now(), <-calls, time.Second)
			})
		})
	}
}

func TestRetryAfter_DelaysLaterCallsOfSource(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The source works at the start, and then asks for a delay.
		f.ttl = longTTL
		var hasStarted atomic.Bool
		calls := make(chan time.Time, 1000)
		f.make("a", func(context.Context) ([]string, error) {
			if !hasStarted.Swap(true) {
				return f.ids, nil
			}

			calls <- time.Now()
			return nil, tenure.RetryAfter(10*time.Minute, errBroken)
		}, idleHandler, withoutLog).run()
		first := <-calls

		// The group gets a new partition, which calls for a refresh. The member tells the planner what it knows.
		require.NoError(t, f.observer.AddPartitions(soon(t), f.group, []string{"1"}))
		f.await("the member lacks the partition", func(s *groups.Snapshot) bool { return len(s.Members["a"].Lacks) == 1 })

		require.WithinRange(t, <-calls, first.Add(10*time.Minute), first.Add(11*time.Minute))
	})
}

func TestRetryAfter_DoesNotShortenBackoffOfFirstListing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		f.make("a", func(context.Context) ([]string, error) {
			calls.Add(1)
			return nil, tenure.RetryAfter(100*time.Millisecond, errBroken)
		}, idleHandler, withoutLog).run()

		<-time.After(time.Minute)
		require.Less(t, calls.Load(), int64(20))
	})
}

func TestRetryAfter_DelaysLagOfOnePartition(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		// Lag asks for a delay in one of two partitions.
		f.ttl = longTTL
		calls := make(chan time.Time, 1000)
		var otherCalls atomic.Int64
		f.start("a", idleHandler, withoutLog, func(o *Options) {
			o.Lag = func(_ context.Context, partition string, _ tenure.Position) (int64, error) {
				if partition != "0" {
					otherCalls.Add(1)
					return 0, nil
				}

				calls <- time.Now()
				return 0, tenure.RetryAfter(10*time.Minute, errBroken)
			}
		})

		first := <-calls
		require.WithinRange(t, <-calls, first.Add(10*time.Minute), first.Add(11*time.Minute))
		require.GreaterOrEqual(t, otherCalls.Load(), int64(20))
	})
}
