package monitor

import (
	"context"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/background"
)

// requireStuck checks the metric and the page.
func (f *fleet) requireStuck(partitions int) {
	f.t.Helper()
	group := f.lag.group()

	require.Equal(f.t, partitions, f.page.Groups.lastObserved(group).summary.Stuck)
	require.Equal(f.t, partitions, f.page.Groups.live(group, f.page.Hubs.lagsOf(group), time.Now()).Summary.Stuck)
}

func TestStuck_LastsFromLimitUntilProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByOwners)
		f.warmUp()

		f.kill("a", "b")
		pass(4*time.Minute + 30*time.Second)
		f.requireStuck(0)

		// The lease, the interval of Poll and two observations come on top of the limit.
		pass(65 * time.Second)
		f.requireStuck(4)

		// One cause is one problem.
		v := f.page.Groups.live(f.lag.group(), nil, time.Now()).View
		findings := v.Findings(v, time.Now())
		require.Len(t, findings, 1)
		require.Equal(t, inspect.Problem, findings[0].Severity)
		require.Equal(t, "partitions 0 1 2 3 are stuck and unowned: the last member's process died, or was cut off from etcd",
			findings[0].What)

		// A new owner alone is no progress.
		f.consume(takes(time.Minute), "c")
		pass(50 * time.Second)
		f.requireStuck(4)

		pass(30 * time.Second)
		f.requireStuck(0)
	})
}

func TestStuck_EndsIfIdleStreamGetsOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagUnknown)
		f.consume(takes(0), "a")
		pass(time.Minute)

		f.kill("a")
		pass(6 * time.Minute)
		f.requireStuck(4)

		// No event ever arrives, so no checkpoint advances.
		f.consume(takes(0), "b")
		pass(2 * time.Minute)
		f.requireStuck(0)
	})
}

func TestStuck_NotIfRetryWaitsBehindLongPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagUnknown)

		// Both parts fail in a short outage. Then one of them keeps the only slot.
		recovery := time.Now().Add(20 * time.Second)
		f.runJob(2, job.Steps(func(ctx context.Context, _ job.Part, steps *int) (bool, error) {
			if time.Now().Before(recovery) {
				return false, errDown
			}

			background.Pause(ctx, busy)
			*steps++
			return false, nil
		}))

		pass(10 * time.Minute)
		require.Len(t, f.page.Groups.failing(f.lag.group()), 1)
		f.requireStuck(0)
	})
}

// This is one of the limits of the alerts in docs/limits.md#alerts.
func TestStuck_IfOutageOfEtcdRestartsLongPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagUnknown)
		f.stallLimit = 2 * time.Hour
		f.runJob(1, partOf(time.Hour))

		pass(20 * time.Minute)
		f.requireStuck(0)

		// The member loses its lease. The part starts over, and its stall limit no longer counts.
		f.stopEtcdFor(30 * time.Second)
		pass(50 * time.Minute)
		f.requireStuck(1)

		// The group's own limit does.
		f.setLimit(2 * time.Hour)
		pass(time.Minute)
		f.requireStuck(0)
	})
}

func TestStuck_AllowsForEndlessAckWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The program states "forever", and both Poll's interval and a stall limit come on top of that.
		f := newFleet(t, lagByOwners)
		f.stallLimit = time.Hour
		f.publishEvery(busy)
		f.consume(consumer.Loop(math.MaxInt64, func(ctx context.Context, r *consumer.Receiver[int64]) error {
			for {
				if _, err := r.Receive(ctx, 100); err != nil {
					return err
				}
			}
		}), "a")

		// A sum that overflows would page as soon as an event is waiting.
		for range 10 {
			pass(time.Minute)
			f.requireStuck(0)
			require.Positive(t, f.snapshot().Members["a"].HoldSeconds)
			require.Zero(t, f.standstillOf("a"))
		}
	})
}

// standstillOf scrapes the metric of TenureCheckpointStandsStill.
func (f *fleet) standstillOf(member string) float64 {
	f.scrape()
	seconds, found := f.scrapes[len(f.scrapes)-1][fmt.Sprintf("tenure_standstill_seconds{instance=%q,group=%q}",
		member, f.lag.group())]
	require.True(f.t, found)

	return seconds
}

func TestStuck_OutlastsNewRunsWhileLagHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByOwners)
		f.warmUp()

		// The source hangs, and ignores its context.
		f.broker.change(func(s *brokerState) { s.hangs = t.Context().Done() })
		pass(7 * time.Minute)
		f.requireStuck(4)

		// Member b takes over while its call of Lag still hangs. Its new partitions must not look idle.
		f.kill("a")
		pass(5 * time.Minute)
		f.requireStuck(4)
	})
}
