package e2e

import (
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// Without etcd, a process is not ready, but alive.
func TestStatus_LiveButNotReadyWithoutEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)
	f.ttl = runTTL
	away := faultproxy.New(t, strings.TrimPrefix(f.endpoints, "http://"))
	f.endpoints = away.Addr()
	p := f.startPod("a", nil)
	f.awaitBeats(nil)
	require.Equal(t, http.StatusOK, p.probe("healthz"))
	metrics := p.get("metrics")
	require.Contains(t, metrics, `tenure_partitions_owned{group="local/orders/billing"} 2`)
	require.Contains(t, metrics, "go_goroutines")

	away.Cut()
	require.Eventually(t, func() bool { return p.probe("readyz") == http.StatusServiceUnavailable }, time.Minute,
		20*time.Millisecond)
	require.Contains(t, p.get("readyz"), "there is no lease that can be trusted: ")
	require.Equal(t, http.StatusOK, p.probe("healthz"))
	require.Contains(t, p.get("metrics"), `tenure_member_ready{group="local/orders/billing"} 0`)
	away.Heal(faultproxy.DropHeld)
	require.Eventually(t, func() bool { return p.probe("readyz") == http.StatusOK }, time.Minute, 20*time.Millisecond)
	p.term()
}

// get returns the response body for a path.
func (p pod) get(path string) string {
	p.t.Helper()
	response, err := http.Get("http://" + p.address + "/" + path)
	require.NoError(p.t, err)
	defer response.Body.Close() //nolint:errcheck // It was only read.
	text, err := io.ReadAll(response.Body)
	require.NoError(p.t, err)
	return string(text)
}

func TestStatus_MetricsAddressInUse(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close() //nolint:errcheck // It never got a connection.
	for _, args := range [][]string{
		{"run", "--group", "orders/billing", "--partitions", "1", "--", "sh"},
		{"consume", "--source", "files:" + t.TempDir(), "--group", "orders/billing"},
	} {
		args = append(args[:1:1], append([]string{"--metrics-addr", listener.Addr().String()}, args[1:]...)...)
		command(t, nil, args...).require(t, exitUsage, "--metrics-addr: health: listen tcp "+listener.Addr().String(),
			"address already in use", "Use a free local address")
	}
}

// A failing worker prints the key of its event hub. The key appears in nothing that others can read: etcd's records,
// the monitor's page, or the metrics and probes of the monitor and the member. The rest of the error is visible to
// readers of etcd, and on the page with --public-errors.
func TestSecrets_RedactedFromWorkerFailures(t *testing.T) {
	t.Parallel()

	const key = "q7Rk/2mXw+ZtP9vB4nLs8YcD1fGh6JkE3uAo5Ti0xWM=" // made up
	f := newFleet(t, 1)
	f.redirect = func(c *exec.Cmd) {
		c.Env = append(c.Env,
			"EVENTHUB_CONNECTION_STRING=Endpoint=sb://shop/;SharedAccessKeyName=listen;SharedAccessKey="+key)
	}

	member, private, public := etcdtest.FreeAddress(t), etcdtest.FreeAddress(t), etcdtest.FreeAddress(t)
	f.start("monitor", "--metrics-addr", private).logged("serving page", 1)
	f.start("monitor", "--metrics-addr", public, "--public-errors").logged("serving page", 1)

	// The worker fails, and readers of etcd see its output without the key.
	f.run("--metrics-addr", member, "--", "sh", "-c", `echo "cannot open $EVENTHUB_CONNECTION_STRING" >&2; exit 3`)
	const text = "cannot open Endpoint=sb://shop/;SharedAccessKeyName=listen;SharedAccessKey=***"
	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("partition show orders/billing 0").stdout, text)
	}, time.Minute, 50*time.Millisecond)

	// No response has the key, and only the monitor with --public-errors shows the output.
	get := func(address, path string) string {
		response, err := http.Get("http://" + address + path)
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // It was only read.
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NotContains(t, string(body), key[:8], path)
		return string(body)
	}
	for address, want := range map[string]bool{private: false, public: true} {
		require.Eventually(t, func() bool {
			state := get(address, "/state?group=local/orders/billing&partition=0")
			return strings.Contains(state, "FAILING") && strings.Contains(state, text) == want
		}, time.Minute, 50*time.Millisecond)
		const moves = "/moves?group=orders/billing&partition=0"
		for _, path := range []string{"/state", moves, "/metrics", "/readyz", "/healthz"} {
			if body := get(address, path); !want {
				require.NotContains(t, body, "cannot open", path)
			}
		}
	}
	for _, path := range []string{"/metrics", "/readyz", "/healthz"} {
		require.NotContains(t, get(member, path), "cannot open", path)
	}

	// No record has the key.
	records, err := etcdtest.NewClient(t, strings.Split(f.endpoints, ",")).Get(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	for _, record := range records.Kvs {
		require.NotContains(t, string(record.Value), key[:8], "%s", record.Key)
	}
}
