//go:build integration

package e2e

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

func TestFleet_OutlivesAllEtcdNodes(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}

	small := func(cfg *embed.Config) {
		cfg.QuotaBackendBytes = 2 << 20
		cfg.StrictReconfigCheck = false // It would wait for 5 s after each change.
	}

	etcd := etcdtest.StartCluster(t, 3, small)
	f := &fleet{
		t: t, endpoints: strings.Join(etcd.Endpoints(), ","),
		beats: t.TempDir(), pause: "0.5", ids: []string{"0", "1"}, ttl: endlessTTL,
	}

	// A member, a gateway and the monitor start with the addresses of the first three nodes.
	f.runScript(beater)
	fences := f.awaitBeats(nil)

	gateway := f.start("serve", "--start", "program", "--ttl", f.ttl.String(), "--",
		"sh", "-c", "echo $AZURE_STORAGE_CONNECTION_STRING; exec sleep 600")
	storage, err := gateway.stdout.ReadString('\n')
	require.NoError(t, err)
	_, checkpoint := consumeThrough(t, strings.TrimSpace(storage))

	address := etcdtest.FreeAddress(t)
	monitor := f.start("monitor", "--metrics-addr", address)
	awaitMetric := func(line string) {
		isServed := func() bool { return serves("http://"+address+"/metrics", line) }
		require.Eventually(t, isServed, harness.Timeout, 100*time.Millisecond, line)
	}
	awaitMetric("tenure_monitor_etcd_up 1")

	// Each node is replaced by one at a new address, which all three processes then use.
	for i := range int64(3) {
		added := etcd.ReplaceOldest(small)
		for _, r := range f.runners {
			r.awaitEndpoint(added.Endpoint())
		}

		checkpoint(i)
		f.requireUndisturbed(fences)
	}

	awaitMetric("tenure_monitor_etcd_up 1")

	// The new etcd fills up, which must raise the alert.
	etcd.FillUp(t)
	monitor.logged("out of space", 1)
	awaitMetric("tenure_monitor_etcd_up 0")
}

// awaitEndpoint waits until the command uses an endpoint that it was not started with.
func (r *runner) awaitEndpoint(endpoint string) {
	r.t.Helper()

	inUse := regexp.MustCompile(`in_use.*` + regexp.QuoteMeta(endpoint))
	require.Eventually(r.t, func() bool { return inUse.MatchString(r.stderr.String()) },
		harness.Timeout, 100*time.Millisecond, "%s is not in use", endpoint)
}
