package doctor

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

// A new etcd has not compacted yet, whatever its flags are. The doctor warns, but does not call them missing.
func TestJudgeCompaction_DoesNotAssumeFlagsOfNewEtcd(t *testing.T) {
	t.Parallel()

	idle := cluster.Sample{Revision: 3, Quota: 2 << 30}
	found := judgeCompaction(cluster.NewForecast(idle, idle))

	require.Equal(t, inspect.Warning, found.Severity)
	require.Equal(t, inspect.Say("That is normal in its first two hours. If it is older, check that auto-compaction "+
		"is on: see docs/etcd.md#compact-etcd."), found.Do)
}

// A new etcd will be full in 90 minutes, so the operator cannot wait for two hours.
func TestJudgeCompaction_DoesNotCallQuickGrowthNormal(t *testing.T) {
	t.Parallel()

	found := judgeCompaction(cluster.Forecast{
		Sample:         cluster.Sample{Revision: 3000, Quota: 2 << 30},
		BytesPerSecond: float64(2<<30) / (1.5 * hour), HistorySeconds: 60, SecondsLeft: 1.5 * hour,
	})

	require.NotContains(t, fmt.Sprint(found.Do), "normal")
	require.Contains(t, fmt.Sprint(found.Do), "--auto-compaction-retention=5m")
}

// An etcd has kept the writes of a day, and has room for another day. That is a problem, with the flags that fix it.
func TestJudgeCompaction_ReportsUncompactedDayAsProblem(t *testing.T) {
	t.Parallel()

	found := judgeCompaction(cluster.Forecast{
		Sample:         cluster.Sample{Revision: 3_000_000, Used: 1 << 30, Quota: 2 << 30},
		BytesPerSecond: float64(1<<30) / day, HistorySeconds: day, SecondsLeft: day,
	})

	require.Equal(t, inspect.Problem, found.Severity)
	require.Contains(t, found.What, "reaches its quota of 2.0 GiB in about 24 hours")
	require.Contains(t, fmt.Sprint(found.Do), "etcd with --auto-compaction-mode=periodic --auto-compaction-retention=1h. "+
		"At the quota, etcd rejects the writes of all programs.")
}
