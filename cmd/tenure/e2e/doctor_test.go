package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// findings returns the findings in the output of "tenure doctor", by what they are about.
func findings(t *testing.T, r result) map[string][]inspect.Finding {
	t.Helper()
	var all []inspect.Finding
	require.NoError(t, json.Unmarshal([]byte(r.stdout), &all), r.stderr)
	found := make(map[string][]inspect.Finding)
	for _, f := range all {
		found[f.About] = append(found[f.About], f)
	}
	return found
}

// A healthy fleet has only good findings.
func TestDoctor_HealthyFleet(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 3)
	f.run("--owner-id", "a", "--", "sh", "-c", beater)
	f.awaitBeats(nil)
	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("checkpoint list orders/billing -o json").stdout, "sequence_number")
	}, time.Minute, 50*time.Millisecond)

	r := f.operate("doctor -o json")
	r.require(t, exitOK)
	found := findings(t, r)

	// A worker has no lag, so one look cannot tell whether it makes progress.
	group := found["local/orders/billing"][0]
	require.Equal(t, "3 partitions, 3 owned, by 1 member", group.What)
	require.Equal(t, inspect.Note, group.Severity)
	require.Equal(t, inspect.Say("Lag: unknown."), group.Do)
	delete(found, group.About)

	for about, all := range found {
		for _, finding := range all {
			// The machine may be busy, and the etcd is one for tests.
			if !slices.Contains([]string{"latency", "authentication", "compaction", "restarts"}, about) {
				require.Equal(t, inspect.OK, finding.Severity, finding)
			}
		}
	}
	require.Contains(t, found["permissions"][0].What, "may read and write everything under /tenure/v1/")
	require.Contains(t, found["leases"][0].What, "the shortest lease is 2s")

	require.Equal(t, inspect.Warning, found["authentication"][0].Severity)
	require.Contains(t, found["authentication"][0].What, "every client that can connect may read and write all keys")
	found = findings(t, f.operate("doctor -o json --user ann:"+password))
	require.Contains(t, found["authentication"][0].What, `etcd ignores user "ann" and its password`)
}

// The doctor reports each kind of problem in a group.
func TestDoctor_ReportsGroupProblems(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	s := see(t, etcdtest.Defaults)
	s.put("/tenure/v1/local/Orders/billing/checkpoint/0", `{"sequence_number":1}`)
	const other = "/tenure/v1/local/stock/billing/"
	s.put(other+"member/a", `{"owner_id":"a","instance":"1"}`)
	s.put(other+"control/partitions", `{"partitions":["0"]}`)
	s.put(other+"assignment/a", `{"partitions":["0"]}`)
	s.put(other+"assignment/b", `{"partitions":`)
	const hangs = "/tenure/v1/local/returns/billing/" // where partition 1 has a recent checkpoint, and 0 has none
	hourAgo := time.Now().Add(-time.Hour).Format(time.RFC3339)
	s.put(hangs+"member/a", `{"owner_id":"a","instance":"1"}`)
	s.put(hangs+"planner/current", `{"owner_id":"a"}`)
	s.put(hangs+"assignment/a", `{"partitions":["0","1"]}`)
	s.put(hangs+"ownership/0", `{"owner_id":"a","last_modified_time":"`+hourAgo+`"}`)
	s.put(hangs+"ownership/1", `{"owner_id":"a","last_modified_time":"`+hourAgo+`"}`)
	for i, at := range []time.Time{time.Now().Add(-time.Hour), time.Now()} {
		s.put(hangs+"checkpoint/1", fmt.Sprintf(`{"sequence_number":%d,"owner_id":"a","last_modified_time":%q}`, i,
			at.Format(time.RFC3339)))
	}
	const sdk = "/tenure/v1/shop.servicebus.windows.net/orders/$default/" // whose clients write no member records
	s.put(sdk+"ownership/0", `{"owner_id":"client"}`)
	s.put(sdk+"checkpoint/1", `{"sequence_number":1}`)
	r := s.command("doctor", "-o", "json", "--ttl", "1s")
	r.require(t, exitFailure, "findings are problems")
	var texts []string
	found := findings(t, r)
	for _, finding := range slices.Concat(
		found["local/Orders/billing"], found["local/orders/billing"], found["local/stock/billing"],
		found["local/returns/billing"],
	) {
		texts = append(texts, string(finding.Severity)+": "+finding.What)
		texts = append(texts, lists.Map(finding.Do, advice.Advice.String)...)
	}
	text := strings.Join(texts, "\n") + "\n"
	for _, want := range []string{
		"warning: differs from local/Orders/billing in letter case only",
		"problem: partition 11 is unowned: pod-2 is cordoned, pod-10 is leaving\n", // 3 is reserved, 4 is paused
		`problem: corrupt record "/tenure/v1/local/orders/billing/ownership/11"`,
		"warning: partition 0 is unowned: the group has no members\nStart the fleet.",
		"If it is already running, it may be unable to connect to etcd",
		"problem: partition 0 is failing: no database\n",
		"To retry immediately:\n  tenure partition retry local/orders/billing 0\n",
		"note: member pod-2 is cordoned by ann@laptop 1d05h ago: node goes (for at least another 1d05h)",
		"note: partition 4 is paused by ann@laptop 1d05h ago: poisoned event",
		"note: partition 1 is pinned to pod-2: it has the cache",
		"warning: partition 2 is moving from pod-10 to pod-2, and not released yet\n",
		"since the last checkpoint:\n  tenure partition release local/orders/billing 2 --force\n",
		"note: partition 5 is finished\n",
		"warning: partition 0 is quiet: it has no events, or its handler hangs\n",
		"problem: no member is the planner\n",
		"problem: partition 0 is unowned: a has not claimed it yet\n",
		`problem: corrupt record "/tenure/v1/local/stock/billing/assignment/b"`,
	} {
		require.Contains(t, text, want)
	}
	of := found["shop.servicebus.windows.net/orders/$default"]
	require.Len(t, of, 1)
	require.Equal(t, inspect.Note, of[0].Severity)
	require.Equal(t, "partition 1 is unowned: no SDK client has claimed it yet", of[0].What)
	require.Contains(t, findings(t, r)["leases"][0].What, "longer than --ttl 1s")
	plain := s.command("doctor")
	require.Contains(t, plain.stdout, "PROBLEM  local/orders/billing: ")
	s.command("doctor", "--stale", "0s", "--ttl", "1500ms").
		require(t, exitUsage, "--stale must be above 0", "--ttl must be whole seconds")
}

// The doctor reports low limits of transactions. It notes that a user may only read, and does not advise more.
func TestDoctor_ReportsLimitsAndPermissions(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, etcdtest.Defaults, func(cfg *embed.Config) { cfg.MaxTxnOps = 40 })
	etcdtest.EnableAuth(t, etcd.Client(t), password, etcdtest.Grant{
		User: "reader", Prefix: "/tenure/v1/other/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})
	endpoints := strings.Join(etcd.Endpoints(), ",")
	r := command(t, map[string]string{"TENURE_PASSWORD": password}, "doctor", "-o", "json", "--endpoints", endpoints,
		"--user", "reader", "--prefix", "/tenure/v1/other")
	found := findings(t, r)
	require.Contains(t, found["transactions"][0].What, "at least 32")
	require.Equal(t, inspect.Note, found["permissions"][0].Severity)
	require.Contains(t, found["permissions"][0].What, "may read, but not write")
	require.NotContains(t, r.stdout, "grant-permission")
	require.Equal(t, inspect.OK, found["authentication"][0].Severity)
}
