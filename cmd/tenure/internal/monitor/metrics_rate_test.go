package monitor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

const rateSeries = `tenure_monitor_group_events_per_second{group="ns.servicebus.windows.net/orders/billing"}`

// ratedGroup is a group with one partition, whose checkpoint changes every two seconds.
type ratedGroup struct {
	t       *testing.T
	metrics *Metrics
}

// runAtRateOf7 returns a group whose SDK client has handled 7 events a second.
func runAtRateOf7(t *testing.T) ratedGroup {
	t.Helper()

	g := ratedGroup{t: t, metrics: &Metrics{NewGroups(), NewPulse(nil), &Hubs{}, &Quota{}}}
	require.NotContains(t, g.checkpoint(1000), rateSeries, "one checkpoint has no rate")

	g.checkpoint(1014)
	require.Equal(t, 7, g.checkpoint(1028)[rateSeries])

	return g
}

func (g ratedGroup) checkpoint(position int64) map[string]int { return g.write("sdk", "sdk", position) }

func (g ratedGroup) reset(position int64) map[string]int { return g.write("", "operator", position) }

// write changes the checkpoint, and returns the metrics.
func (g ratedGroup) write(owner, writer string, position int64) map[string]int {
	synctest.Sleep(2 * time.Second)
	g.metrics.Pulse.note(time.Now(), inspect.Etcd{})

	s := groups.NewSnapshot(hubGroup, 1)
	s.Ownerships.Put("0", tenure.Ownership{PartitionID: "0", OwnerID: owner})
	s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", OwnerID: writer, Position: tenure.At(position)})
	g.metrics.Groups.Update(s, time.Now())
	g.metrics.Groups.observeAll(g.metrics.Hubs)

	return testkit.ReadMetrics(g.t, g.metrics)
}

func TestMetrics_RateIgnoresResets(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		g := runAtRateOf7(t)

		// An operator skips a million events.
		require.Subset(t, g.reset(1_000_000), map[string]int{rateSeries: 0}, "no process owns the partition")
		require.Equal(t, 7, g.checkpoint(1_000_014)[rateSeries])

		// The operator replays all events.
		require.Subset(t, g.reset(0), map[string]int{rateSeries: 0})
		require.Equal(t, 7, g.checkpoint(14)[rateSeries])
	})
}

func TestMetrics_RateIsZeroWithoutProgress(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		g := runAtRateOf7(t)

		synctest.Sleep(time.Minute)
		require.Subset(t, g.checkpoint(1028), map[string]int{rateSeries: 0})
	})
}

func TestMetrics_RateIsAbsentWithoutEtcd(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		g := runAtRateOf7(t)

		synctest.Sleep(2 * staleAfter)
		require.NotContains(t, testkit.ReadMetrics(t, g.metrics), rateSeries)
	})
}
