//go:build integration

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// wentBack is what a command logs if its pulse has noticed a loss. Without that, a timer would take a minute.
const wentBack = "its revision has gone back"

// newStoppedGroup returns an etcd with a group whose partition 2 has a checkpoint, and an offset that is confidential.
func newStoppedGroup(t *testing.T) (*fleet, *etcdtest.Processes) {
	t.Helper()

	etcd := etcdtest.StartProcesses(t, 1)
	raiseRevision(t, etcd)

	const line = `{"group":"local/orders/billing","partition":"2","sequence_number":10,"offset":"customer-4711"}`
	file := filepath.Join(t.TempDir(), "start.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(line+"\n"), 0o600))

	f := &fleet{t: t, endpoints: etcd.Endpoints()[0]}
	f.operate("checkpoint import orders/billing "+file).require(t, exitOK, "set")

	return f, etcd
}

func requireNotServed(t *testing.T, url, text string) {
	t.Helper()

	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)

	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)

	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)
	require.NotContains(t, string(body), text)
}

func TestEmptyEtcd_MonitorRemembersStoppedGroup(t *testing.T) {
	t.Parallel()

	const lost = `tenure_monitor_group_partitions_lost{group="local/orders/billing"} `

	f, etcd := newStoppedGroup(t)
	address := etcdtest.FreeAddress(t)
	url := "http://" + address
	monitor := f.start("monitor", "--metrics-addr", address)
	awaitServed(t, url+"/metrics", lost+"0")

	// The monitor reports the group, and logs its position.
	etcd.Wipe(0)
	etcd.Restart(0)
	awaitServed(t, url+"/metrics", lost+"1")
	awaitServed(t, url+"/state?group=local/orders/billing", "tenure checkpoint import local/orders/billing FILE --lost")
	monitor.logged(wentBack, 1)
	monitor.logged("position that etcd may have lost", 1)

	// Only the log has the offset.
	for _, path := range []string{"/metrics", "/state", "/state?group=local/orders/billing"} {
		requireNotServed(t, url+path, "customer-4711")
	}

	// The runbook's import brings the position back, and ends the report.
	steps := f.readLossRunbook().Section("etcd-lost.md", "Positions in the log")
	require.NoError(t, os.WriteFile(steps.Path("fleet.log"), []byte(monitor.stderr.String()), 0o600))
	steps.Run(1)

	awaitServed(t, url+"/metrics", lost+"0")
	require.Contains(t, f.operate("checkpoint export orders/billing").stdout, `"offset":"customer-4711"`)
}

func TestEmptyEtcd_TopShowsStoppedGroupAsLost(t *testing.T) {
	t.Parallel()

	f, etcd := newStoppedGroup(t)
	top := onTerminal(t, "top", "orders/billing", "--endpoints", f.endpoints)
	top.shows("q quit")

	etcd.Wipe(0)
	etcd.Restart(0)
	top.shows("etcd has lost its data, and with it the positions of 1 partition")
}

func TestEmptyEtcd_WatchBlamesNoOperator(t *testing.T) {
	t.Parallel()

	f, etcd := newStoppedGroup(t)
	client := etcd.Client(t)
	granted, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)

	out := new(testkit.Output)
	f.redirect = func(command *exec.Cmd) { command.Stdout = out }
	watch := f.startOperator("partition list orders/billing --watch")
	printed := func(text string) bool { return strings.Contains(out.String(), text) }

	// The first change may come before the command watches the group.
	owners := 0
	require.Eventually(t, func() bool {
		owners++
		ownership := fmt.Sprintf(`{"owner_id":"pod-%d"}`, owners)
		_, err := client.Put(t.Context(), billingKeys+"ownership/2", ownership, clientv3.WithLease(granted.ID))

		return err == nil && printed("-> pod-")
	}, harness.Timeout, 100*time.Millisecond)

	etcd.Wipe(0)
	etcd.Restart(0)
	watch.logged(wentBack, 1)

	out.Await(t, "-> unowned: etcd has lost data", 1, harness.Timeout)
	require.False(t, printed("an operator has"))
}
