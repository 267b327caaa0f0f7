package balancer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

// gauge returns one of the member's metrics that have no other label than the group.
func (m *testMember) gauge(name string) int {
	m.t.Helper()
	value, exists := testkit.ReadMetrics(m.t, m.Metrics())[fmt.Sprintf("%s{group=%q}", name, m.group)]
	require.True(m.t, exists, name)

	return value
}

// recordOf returns a member's record.
func (f *fleet) recordOf(id string) groups.MemberRecord { return f.mirror.Snapshot().Members[id] }

// New tenants should start soon, so the interval is 1 s. The query has grown to take much longer.
func TestSource_MayTakeLongerThanItsInterval(t *testing.T) {
	simulate(t, 2, func(_ *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		f.startListing("a", func(ctx context.Context) ([]string, error) {
			select {
			case <-time.After(25 * time.Second):
				return stream.list(ctx)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}, listEvery(time.Second))
		f.awaitOwned("a", 2)

		stream.set(numbered(3))
		f.awaitOwned("a", 3)
	})
}

func TestSource_HasTimeLimitAfterFirstCall(t *testing.T) {
	parallelUnlessRealEtcd(t)

	for interval, want := range map[time.Duration]time.Duration{time.Second: time.Minute, time.Hour: time.Hour} {
		inBubble(t, 1, func(t *testing.T, f *fleet) {
			f.ttl = longTTL
			limits := make(chan time.Duration, 10)
			m := f.startListing("a", func(ctx context.Context) ([]string, error) {
				var limit time.Duration
				if deadline, hasOne := ctx.Deadline(); hasOne {
					limit = time.Until(deadline)
				}

				limits <- limit
				return f.ids, nil
			}, listEvery(interval))
			m.Refresh()

			require.Zero(t, receive(t, limits, "the first call"))
			require.Equal(t, want, receive(t, limits, "the second call"))
		})
	}
}

func TestSource_FailureIsReported(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		var isBroken atomic.Bool
		m := f.startListing("a", func(context.Context) ([]string, error) {
			if isBroken.Load() {
				return nil, errNoDatabase
			}

			return f.ids, nil
		}, listEvery(10*time.Second), withoutLog)
		<-time.After(time.Minute + 5*time.Second)

		// A short failure shows only in the metric.
		before := f.mirror.Snapshot().Revision
		isBroken.Store(true)
		<-time.After(50 * time.Second)
		require.InDelta(t, 45, m.gauge("tenure_source_failing_seconds"), 1)
		require.Equal(t, before, f.mirror.Snapshot().Revision)

		// A long one costs one write, which does not have the error. The member keeps working.
		<-time.After(5 * time.Minute)
		require.InDelta(t, 345, m.gauge("tenure_source_failing_seconds"), 1)
		require.True(t, f.recordOf("a").SourceFails)
		require.NotContains(t, string(f.simulated.Value(f.key("member", "a"))), errNoDatabase.Error())
		require.Equal(t, before+1, f.mirror.Snapshot().Revision)
		require.NoError(t, errors.Join(m.Ready(), m.Alive(t.Context())))

		// The first success ends it.
		isBroken.Store(false)
		<-time.After(11 * time.Second)
		require.Zero(t, m.gauge("tenure_source_failing_seconds"))
		require.False(t, f.recordOf("a").SourceFails)
	})
}

func TestSource_CallThatIgnoresItsContextIsReported(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		var wasCalled atomic.Bool
		unblock := make(chan struct{})
		m := f.startListing("a", func(context.Context) ([]string, error) {
			if wasCalled.Swap(true) {
				<-unblock
			}

			return f.ids, nil
		}, withoutLog)

		<-time.After(3 * time.Minute)
		require.Positive(t, m.gauge("tenure_source_failing_seconds"))
		require.True(t, f.recordOf("a").SourceFails)

		close(unblock)
		f.await("the source works", func(s *groups.Snapshot) bool { return !s.Members["a"].SourceFails })
	})
}

// The member has not joined, so it has no record.
func TestSource_FailureOfFirstCallHasMetric(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		m := f.startListing("a", func(context.Context) ([]string, error) {
			return nil, tenure.Transient(errNoDatabase)
		}, withoutLog)

		<-time.After(5 * time.Minute)
		require.InDelta(t, 300, m.gauge("tenure_source_failing_seconds"), 1)
	})
}

func TestSource_InvalidIDsCostOnlyThemselves(t *testing.T) {
	runOnSharedEtcd(t, 2, func(t *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		logged, logs := captureLog(zap.ErrorLevel)
		old := f.startListing("old", stream.list, listEvery(100*time.Millisecond), logged)
		f.awaitOwned("old", 2)

		// Two rows are bad, and a later one still starts.
		rows := []string{"0", "", "1", "\xff", "2"}
		stream.set(slices.Clone(rows))
		f.awaitOwned("old", 3)
		f.await("the record counts them", func(s *groups.Snapshot) bool { return s.Members["old"].InvalidIDs == 2 })

		require.Equal(t, 2, old.gauge("tenure_source_invalid_ids"))
		require.Contains(t, logs.All()[0].ContextMap()["error"], `partitions[1] is ""`)
		require.Equal(t, rows, *stream.ids.Load(), "the source's slice is unchanged")

		// So does a new process.
		old.leave()
		next := f.startListing("new", stream.list, listEvery(100*time.Millisecond), withoutLog)
		require.Equal(t, 2, f.awaitOwned("new", 3).Members["new"].InvalidIDs)

		// The rows are repaired.
		stream.set(numbered(3))
		f.await("the record counts none", func(s *groups.Snapshot) bool { return s.Members["new"].InvalidIDs == 0 })
		require.Zero(t, next.gauge("tenure_source_invalid_ids"))
	})
}

// The source splits an empty text. If that counted as an empty list, all partitions would stop.
func TestSource_WithOnlyInvalidIDsFails(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		f.startListing("old", stream.list, withoutLog)
		f.awaitOwned("old", 2)

		stream.set([]string{""})
		<-time.After(5 * time.Minute)
		f.awaitOwned("old", 2)
		require.True(t, f.recordOf("old").SourceFails)

		require.ErrorIs(t, f.startListing("new", stream.list).awaitRunResult(), tenure.ErrInvalidArgument)
	})
}

func TestSource_FailedCallIsRepeatedBeforeLongInterval(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		m := f.startListing("a", func(context.Context) ([]string, error) {
			if calls.Add(1) == 2 {
				return nil, errNoDatabase
			}

			return f.ids, nil
		}, listEvery(5*time.Minute), withoutLog)

		<-time.After(6 * time.Minute)
		require.EqualValues(t, 3, calls.Load())
		require.Zero(t, m.gauge("tenure_source_failing_seconds"))
	})
}
