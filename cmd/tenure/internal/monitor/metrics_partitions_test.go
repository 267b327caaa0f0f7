package monitor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

// tenantsOf returns a group in which one member owns all partitions. Partition i has a lag of i%7, and a checkpoint
// that is i+1 hours old.
func tenantsOf(partitions int) *groups.Snapshot {
	s := groups.NewSnapshot(tenure.NewGroup("tenants", "sync"), 1)
	s.Members["a"] = groups.MemberRecord{OwnerID: "a"}
	s.LagReports["a"] = groups.LagReport{Lags: make(map[string]groups.Lag)}

	since := time.Now()
	for i := range partitions {
		id := fmt.Sprintf("%05d", i)
		s.Controls.Partitions = append(s.Controls.Partitions, id)
		s.Ownerships.Put(id, tenure.Ownership{OwnerID: "a", Since: since})
		s.Checkpoints.Put(id, tenure.Checkpoint{LastModifiedTime: since.Add(-time.Duration(i+1) * time.Hour)})
		s.LagReports["a"].Lags[id] = groups.Lag{Events: int64(i % 7), OwnedSince: since}
	}

	return s
}

func metricsOf(s *groups.Snapshot) *Metrics {
	all := NewGroups()
	all.Update(s, time.Now())

	return &Metrics{all, NewPulse(nil), &Hubs{}, &Quota{}}
}

// valuesOf returns the values of one of the group's metrics, by partition.
func valuesOf(t *testing.T, s *groups.Snapshot, name string) map[string]int {
	t.Helper()

	series := make(map[string]int)
	for labeled, value := range testkit.ReadMetrics(t, metricsOf(s)) {
		if labels, found := strings.CutPrefix(labeled, "tenure_monitor_"+name+`{group="local/tenants/sync"`); found {
			series[strings.Trim(strings.TrimPrefix(labels, ",partition="), `"}`)] = value
		}
	}

	return series
}

func TestMetrics_HaveAllPartitionsUpToLimit(t *testing.T) {
	t.Parallel()

	count := testutil.CollectAndCount(metricsOf(tenantsOf(maxSeries)), "tenure_monitor_partition_lag_events")
	require.Equal(t, maxSeries, count)
}

func TestMetrics_OfLargeGroupHaveExtremesAndTrouble(t *testing.T) {
	t.Parallel()

	// One partition is failing, and two are far behind.
	s := tenantsOf(maxSeries + 3)
	s.Failures["00003"] = groups.Failure{OwnerID: "a", Count: 5}
	for id, events := range map[string]int64{"00007": 20_000, "00014": 30_000} {
		s.LagReports["a"].Lags[id] = groups.Lag{Events: events, OwnedSince: s.Ownerships.Get(id).Since}
	}

	require.Equal(t, map[string]int{"00003": 3, "00007": 20_000, "00014": 30_000}, valuesOf(t, s, "partition_lag_events"))
	require.Equal(t, map[string]int{"": 21*(maxSeries+3)/7 + 50_000}, valuesOf(t, s, "group_lag_events"))

	const hour = 3600
	ages := valuesOf(t, s, "partition_checkpoint_age_seconds")
	require.InDeltaMapValues(t, map[string]int{"": hour, "00003": 4 * hour, "10002": 10_003 * hour}, ages, hour/2)
}

func TestMetrics_OfLargeGroupStaySmallIfAllFail(t *testing.T) {
	t.Parallel()

	s := tenantsOf(maxSeries + 1)
	for _, id := range s.Controls.Partitions {
		s.Failures[id] = groups.Failure{OwnerID: "a", Count: 5}
	}

	require.Len(t, valuesOf(t, s, "partition_lag_events"), maxTroubled)
}

func TestMetrics_OnlyGroupLagIncludesPausedPartitions(t *testing.T) {
	t.Parallel()

	s := tenantsOf(4)
	s.Controls.Paused = map[string]groups.Control{"00003": {}}

	require.Zero(t, valuesOf(t, s, "partition_lag_events")["00003"])
	require.Equal(t, map[string]int{"": 1 + 2 + 3}, valuesOf(t, s, "group_lag_events"))
	require.Equal(t, map[string]int{"": 0}, valuesOf(t, s, "group_partitions_unmeasured"))
}

func TestMetrics_CountPartitionsThatGroupLagOmits(t *testing.T) {
	t.Parallel()

	// The owner has released a paused partition and a finished one, and no longer measures them.
	s := tenantsOf(4)
	s.Controls.Paused = map[string]groups.Control{"00003": {}}
	s.Controls.Finished = map[string]groups.Control{"00002": {}}
	s.Ownerships.Put("00003", tenure.Ownership{})
	s.Ownerships.Put("00002", tenure.Ownership{})

	require.Equal(t, map[string]int{"": 1}, valuesOf(t, s, "group_lag_events"))
	require.Equal(t, map[string]int{"": 1}, valuesOf(t, s, "group_partitions_unmeasured"))
	require.Equal(t, map[string]int{`,member="a`: 2}, valuesOf(t, s, "member_partitions"))
}
