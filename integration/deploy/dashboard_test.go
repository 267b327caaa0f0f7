package deploy

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// watched is the line at 0 in "What is wrong", which tells a healthy group from one that no monitor reports.
const watched = "watched by a monitor"

// unknown is [screen].alarms if only the panel "etcd" can have a value.
func unknown(etcd float64) map[string]float64 {
	return map[string]float64{
		"etcd": etcd, "Stuck": noData, "Failing": noData, "Lost": noData, "Unowned": noData, "Paused": noData,
	}
}

// filled returns the titles of the charts that have data.
func (s screen) filled(panels []panel) (titles []string) {
	for _, p := range panels {
		if p.Type != "stat" && len(s.values[p.Title]) > 0 {
			titles = append(titles, p.Title)
		}
	}

	return titles
}

func TestDashboard_PanelsSayWhyTheyAreEmpty(t *testing.T) {
	for _, p := range readDashboard(t).all() {
		require.NotEmpty(t, p.FieldConfig.Defaults.NoValue, p.Title)

		for _, target := range p.Targets {
			require.Equal(t, p.FieldConfig.Defaults.Unit == "s", strings.Contains(target.Expr, "_seconds"), p.Title)

			// A range query would keep showing the last number after its series has ended.
			require.Equal(t, p.Type == "stat", target.Instant, p.Title)
		}

		if p.Type == "stat" {
			require.Equal(t, "green", p.colorOf(0), p.Title)
			require.NotContains(t, []string{"green", ""}, p.colorOf(noData), p.Title)
		}
	}
}

// The test takes 100 s, mostly idle: no partition is stuck within a minute, and the monitor asks the hub every 30 s.
func TestDashboard_ShowsStateOfRealFleets(t *testing.T) {
	t.Parallel()
	d, f := readDashboard(t), newFleets(t)

	// Each kind of fleet runs three times.
	kinds := map[string]func(string){
		"consumer": f.startConsumer, "processor": f.startProcessor, "gateway": f.startGateway, "job": f.startJob,
	}
	for kind, start := range kinds {
		for _, state := range []string{"healthy", "paused", "failing"} {
			start(state + "-" + kind)
		}
	}

	// An SDK client cannot report that it fails, so only the monitor's clock can find that.
	f.tenure("group", "stuck-after", groupOf("failing-gateway"), "1m")
	f.monitor, _ = f.start("monitor")

	// One more fleet has two processes.
	f.start("consume", "--group", "orders/lost")
	_, killHalf := f.start("consume", "--group", "orders/lost")

	// The fleets that will be paused first own their partitions.
	f.await(func(t *assert.CollectT, p prometheusWith) {
		for kind := range kinds {
			assertOwners(t, p.show(t, d.first, groupOf("paused-"+kind)), 2)
		}
	})

	// An SDK client ignores pauses, so the operator stops it first.
	f.stopClient["paused-gateway"]()
	for kind := range kinds {
		f.tenure("partition", "pause", groupOf("paused-"+kind), "--all")
	}

	f.await(func(t *assert.CollectT, p prometheusWith) {
		for kind := range kinds {
			assertHealthy(t, kind, d, p.show(t, d.first, groupOf("healthy-"+kind)))
			assertPaused(t, kind, p.show(t, d.first, groupOf("paused-"+kind)))
			assertFailing(t, kind, p.show(t, d.first, groupOf("failing-"+kind)))
		}

		assertOwners(t, p.show(t, d.first, groupOf("lost")), 1, 1)
		assert.Equal(t, map[string]float64{"Stuck": 2, "Failing": 6, "Paused": 8}, p.show(t, d.first, ".+").alarms)
	})

	// Each panel of the collapsed row has data from the members alone.
	withoutMonitor := load(t, f.scrapeProcesses())
	defer withoutMonitor.close()

	for title, values := range withoutMonitor.show(t, d.collapsed, groupOf("healthy-consumer")).values {
		require.NotEmpty(t, values, title)
	}

	// But without a monitor, the first screen knows nothing.
	shown := withoutMonitor.show(t, d.first, ".+")
	require.Equal(t, unknown(noData), shown.alarms)
	require.Empty(t, shown.filled(d.first))

	// etcd stops. The monitor still exports the last state of each group, which the dashboard must not show.
	dir := f.etcd.Node(0).Server().Config().Dir
	f.etcd.Node(0).Stop()
	f.await(func(t *assert.CollectT, p prometheusWith) {
		for kind := range kinds {
			shown := p.show(t, d.first, groupOf("healthy-"+kind))
			assert.Equal(t, unknown(1), shown.alarms, kind)
			assert.Equal(t, []string{"What is wrong"}, shown.filled(d.first), kind)
			assert.Equal(t, map[string]float64{"unknown, the monitor has no etcd": 1}, shown.values["What is wrong"], kind)
		}
	})

	// One of the two processes dies, and etcd returns empty. The other process can put back only its own checkpoint.
	killHalf()
	f.loseEtcdData(dir)
	f.await(func(t *assert.CollectT, p prometheusWith) {
		shown := p.show(t, d.first, groupOf("lost"))
		assert.Equal(t, map[string]float64{"Lost": 1}, shown.alarms)
		assert.Equal(t, map[string]float64{watched: 0, "lost": 1}, shown.values["What is wrong"])
		assert.Greater(t, shown.values["Lag"][""], 100.0, "the lost partition's events count")
		assert.Empty(t, shown.values["Time behind"], "it would omit the lost partition")
		assertOwners(t, shown, 1)
	})
}

func assertOwners(t *assert.CollectT, shown screen, partitions ...float64) {
	assert.Equal(t, partitions, slices.Collect(maps.Values(shown.values["Partitions by owner"])))
}

func assertHealthy(t *assert.CollectT, kind string, d dashboard, shown screen) {
	assert.Empty(t, shown.alarms, kind)
	assert.Equal(t, map[string]float64{watched: 0}, shown.values["What is wrong"], kind)
	assertOwners(t, shown, 2)

	// The texts of the other panels say that they need members, a stream or a job.
	filled := map[string][]string{
		"consumer":  {"What is wrong", "Lag", "Rate", "Partitions by owner", "Largest lags", "Time behind"},
		"processor": {"What is wrong", "Lag", "Rate", "Partitions by owner", "Largest lags", "Time behind"},
		"gateway":   {"What is wrong", "Lag", "Rate", "Partitions by owner", "Largest lags"},
		"job":       {"What is wrong", "Partitions by owner", "Parts left"},
	}
	assert.Equal(t, filled[kind], shown.filled(d.first), kind)

	if kind == "job" {
		assert.Equal(t, map[string]float64{"": 2}, shown.values["Parts left"])
		return
	}

	assert.InDelta(t, 4, shown.values["Rate"][""], 1.9, "%s: the hub gets 4 events a second", kind)
}

func assertPaused(t *assert.CollectT, kind string, shown screen) {
	assert.Equal(t, map[string]float64{"Paused": 2}, shown.alarms, kind)
	assert.Equal(t, map[string]float64{watched: 0, "paused": 2}, shown.values["What is wrong"], kind)
	assert.Empty(t, shown.values["Time behind"], kind)
	assertNoProgress(t, kind, shown)
}

func assertFailing(t *assert.CollectT, kind string, shown screen) {
	title := "Failing"
	if kind == "gateway" {
		title = "Stuck"
	}

	assert.Equal(t, map[string]float64{title: 2}, shown.alarms, kind)
	assert.Equal(t, map[string]float64{watched: 0, strings.ToLower(title): 2}, shown.values["What is wrong"], kind)
	assertNoProgress(t, kind, shown)
}

func assertNoProgress(t *assert.CollectT, kind string, shown screen) {
	if kind == "job" {
		assert.Equal(t, map[string]float64{"": 2}, shown.values["Parts left"])
		return
	}

	assert.Greater(t, shown.values["Lag"][""], 50.0, kind)
	assert.Zero(t, shown.values["Rate"][""], kind)
}

// monitorOf returns the series of a monitor that reports a healthy group. changes replaces or adds samples, by metric.
func monitorOf(job, instance, group string, changes map[string]string) (series string) {
	samples := map[string]string{
		"etcd_up": "1x5", "etcd_foreign_endpoints": "0x5", "group_later_format": "0x5", "group_members": "1x5",
		"group_partitions": "4x5", "group_partitions_stuck": "0x5", "group_partitions_failing": "0x5",
		"group_partitions_lost": "0x5", "group_partitions_unowned": "0x5", "group_partitions_paused": "0x5",
	}
	maps.Copy(samples, changes)

	for name, values := range samples {
		labels := `job="` + job + `",instance="` + instance + `"`
		if !strings.HasPrefix(name, "etcd_") {
			labels += `,group="` + group + `"`
		}

		series += "  tenure_monitor_" + name + "{" + labels + "} " + values + "\n"
	}

	return series
}

// firstScreen returns the first screen for all groups.
func firstScreen(t *testing.T, series string) screen {
	t.Helper()
	p := load(t, series)
	defer p.close()

	return p.show(t, readDashboard(t).first, ".+")
}

func TestDashboard_IgnoresStaleFiguresOfOneMonitor(t *testing.T) {
	shown := firstScreen(t,
		monitorOf("monitor", "a", "billing", map[string]string{"group_lag_events": "7x5"})+
			monitorOf("monitor", "b", "billing",
				map[string]string{"etcd_up": "0x5", "group_lag_events": "900x5", "group_partitions_failing": "3x5"}))

	require.Equal(t, map[string]float64{"etcd": 1}, shown.alarms)
	require.Equal(t, map[string]float64{"billing": 7}, shown.values["Lag"])
}

// Two etcds have a monitor each. The zeros of one must not speak for the groups of the other.
func TestDashboard_ShowsNoZeroIfOneGroupIsUnknown(t *testing.T) {
	shown := firstScreen(t,
		monitorOf("east", "a", "billing", map[string]string{"group_partitions_failing": "3x5"})+
			monitorOf("west", "b", "audit", map[string]string{"etcd_up": "0x5"}))

	want := unknown(1)
	want["Failing"] = 3
	require.Equal(t, want, shown.alarms)
}

func TestDashboard_ShowsMonitorThatIsGone(t *testing.T) {
	const gone = `  tenure_monitor_etcd_up{job="west",instance="b"} 1 stale` + "\n"

	require.Equal(t, map[string]float64{"etcd": 3}, firstScreen(t, gone+monitorOf("east", "a", "billing", nil)).alarms)
	require.Empty(t, firstScreen(t, gone+monitorOf("west", "c", "billing", nil)).alarms, "another pod has replaced it")
}

func TestDashboard_ShowsTwoClusters(t *testing.T) {
	shown := firstScreen(t, monitorOf("monitor", "a", "billing", map[string]string{"etcd_foreign_endpoints": "1x5"}))
	require.Equal(t, map[string]float64{"etcd": 2}, shown.alarms)
}

func TestDashboard_ShowsGroupOfLaterFormatAsUnknown(t *testing.T) {
	shown := firstScreen(t, monitorOf("monitor", "a", "billing", nil)+
		`  tenure_monitor_group_later_format{job="monitor",instance="a",group="audit"} 1x5`)

	require.Contains(t, shown.alarms, "Stuck")
	require.Contains(t, shown.values["What is wrong"], "audit: unknown, the monitor is too old")
}

// The monitor cannot ask the hub, and two partitions have lost the owner that measured their lag.
func TestDashboard_MarksIncompleteLag(t *testing.T) {
	shown := firstScreen(t, monitorOf("monitor", "a", "billing",
		map[string]string{"group_lag_events": "315x2 3x2", "group_partitions_unmeasured": "0x2 2x2"}))

	require.Equal(t, map[string]float64{"billing: at least": 3}, shown.values["Lag"])
}

// The hub hangs. The owners have no unhandled event, and cannot tell whether any are waiting.
func TestDashboard_ShowsNoTimeBehindIfLagIsUnknown(t *testing.T) {
	behind := func(seconds, unmeasured string) map[string]float64 {
		changes := map[string]string{"partition_lag_seconds": seconds, "group_partitions_unmeasured": unmeasured}
		return firstScreen(t, monitorOf("monitor", "a", "billing", changes)).values["Time behind"]
	}

	require.Equal(t, map[string]float64{"billing": 0}, behind("0x5", "0x5"))
	require.Equal(t, map[string]float64{"billing": 9}, behind("9x5", "_"))
	require.Empty(t, behind("0x5", "_"))
}

func TestDashboard_CountsUnownedPartitionsUnlessScaledToZero(t *testing.T) {
	withLag := func(lag string) map[string]float64 {
		stopped := map[string]string{"group_members": "0x5", "group_partitions_unowned": "4x5", "partition_lag_events": lag}
		return firstScreen(t, monitorOf("monitor", "a", "billing", stopped)).alarms
	}

	require.Empty(t, withLag("0x5"))
	require.Equal(t, map[string]float64{"Unowned": 4}, withLag("9x5"))
	require.Equal(t, map[string]float64{"Unowned": 4}, withLag("_"), "the lag is unknown")
}

func TestDashboard_CountsFailedPartsAsFailing(t *testing.T) {
	shown := firstScreen(t, monitorOf("monitor", "a", "invoices",
		map[string]string{"group_parts_failed": "2x5", "group_partitions_failing": "1x5"}))

	require.Equal(t, map[string]float64{"Failing": 3}, shown.alarms)
}
