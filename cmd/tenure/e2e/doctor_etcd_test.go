package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// examine runs "tenure doctor" on an etcd.
func examine(t *testing.T, etcd *etcdtest.Cluster, args ...string) map[string][]inspect.Finding {
	t.Helper()
	common := []string{"doctor", "-o", "json", "--endpoints", strings.Join(etcd.Endpoints(), ",")}
	return findings(t, command(t, nil, append(common, args...)...))
}

// By default, etcd never compacts. The doctor estimates how long the quota lasts, and leaves the history alone.
func TestDoctor_ReportsMissingCompaction(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 16 << 20 })
	idle := examine(t, etcd)["compaction"][0]
	require.Equal(t, inspect.Warning, idle.Severity)
	require.Equal(t, "etcd has not compacted its history yet", idle.What)
	require.Contains(t, fmt.Sprint(idle.Do), "check that auto-compaction is on")

	f := &fleet{
		t: t, endpoints: etcd.Endpoints()[0], beats: t.TempDir(), pause: "0.2", ids: []string{"0"}, ttl: longTTL,
	}
	f.run("--", "sh", "-c", beater)
	f.awaitBeats(nil)
	var busy inspect.Finding
	for tries := 0; tries < 5 && !strings.Contains(busy.What, "quota"); tries++ { // A starved worker may write nothing.
		busy = examine(t, etcd)["compaction"][0]
	}
	require.NotEqual(t, inspect.OK, busy.Severity)
	require.Regexp(t, `its history yet\. At .* an hour, it reaches its quota of 16 MiB in about \d`, busy.What)
}

func TestDoctor_AcceptsAutoCompaction(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.AutoCompactionMode, cfg.AutoCompactionRetention = embed.CompactorModePeriodic, "1s"
	})
	put, err := etcd.Client(t).Put(t.Context(), "/other", "")
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return etcd.Node(0).Server().Server.KV().FirstRev() == put.Header.Revision
	}, time.Minute, 10*time.Millisecond)
	found := examine(t, etcd)["compaction"][0]
	require.Equal(t, inspect.OK, found.Severity, found)
	require.Contains(t, found.What, fmt.Sprintf("compacted its history up to revision %d", put.Header.Revision))
}

// With an election timeout of 5 s, a TTL of 10 s does not outlast an election. Members then choose a longer one.
func TestDoctor_ReportsLongElectionTimeout(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.TickMs, cfg.ElectionMs = 1000, 5000 })
	short := examine(t, etcd, "--ttl", "10s")["elections"][0]
	require.Equal(t, inspect.Warning, short.Severity)
	require.Contains(t, short.What, "with --ttl 10s, handlers may stop when etcd loses its leader")
	require.Contains(t, fmt.Sprint(short.Do), "at least 35s")

	found := examine(t, etcd)
	require.Equal(t, inspect.OK, found["elections"][0].Severity)
	require.Equal(t, "the shortest lease is 7s, and the default TTL is 35s", found["leases"][0].What)

	f := &fleet{t: t, endpoints: etcd.Endpoints()[0], beats: t.TempDir(), pause: "1", ids: []string{"0"}}
	member := f.start("run", "--group", "orders/billing", "--partitions", "1", "--", "sh", "-c", beater)
	require.Eventually(t, func() bool { return strings.Contains(member.stderr.String(), "lease granted") },
		time.Minute, 10*time.Millisecond)
	require.Regexp(t, `using the default lease TTL.*35`, member.stderr.String())
}

func TestDoctor_AdvisesTTLForSingleNodeRestart(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t, etcdtest.Defaults)
	found := examine(t, etcd)["restarts"][0]
	require.Equal(t, inspect.Note, found.Severity)
	require.Contains(t, fmt.Sprint(found.Do), "Run three nodes, or use --ttl 35s.")
	require.Empty(t, examine(t, etcd, "--ttl", "35s")["restarts"])
	require.Empty(t, examine(t, etcdtest.StartCluster(t, 3))["restarts"])
}

func TestCommands_IgnoreForeignKeys(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	client := etcd.Client(t)
	for key, value := range map[string]string{
		"/local/orders/billing/checkpoint/0":      `{"sequence_number":1}`,
		"/*/*/billing/tally/local/orders":         `{"pods":{"a":1}}`,
		"/apisix/routes/eu/upstream/1":            `{"uri":"/"}`,
		"/service/postgres/main/member/1":         `{"role":"primary"}`,
		"/team/local/orders/billing/checkpoint/0": `{"sequence_number":1}`, // a fleet with a longer prefix
	} {
		_, err := client.Put(t.Context(), record.DefaultPrefix+key, value)
		require.NoError(t, err)
	}
	found := examine(t, etcd)
	require.Equal(t, inspect.Note, found["prefix"][0].Severity)
	require.Equal(t, `3 keys under /tenure/v1/ belong to no group, such as "/tenure/v1/apisix/routes/eu/upstream/1"`,
		found["prefix"][0].What)
	listed := command(t, nil, "group", "list", "--endpoints", etcd.Endpoints()[0]).stdout
	require.Contains(t, listed, "orders/billing")
	for _, name := range []string{"apisix/routes/eu", "service/postgres/main", "team/local/orders"} {
		require.NotContains(t, found, name)
		require.NotContains(t, listed, name)
	}
}
