//go:build integration && haproxy

package e2e

import (
	"cmp"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// These tests run Debian's HAProxy with the configuration in docs/etcd/proxies.md.

func TestHAProxy_HidesHungFollower(t *testing.T) {
	t.Parallel()

	inBothModes(t, func(f *fleet, etcd *etcdtest.Processes, _ *haproxy) {
		fences := f.startThreeMembers()
		f.requireOutlastsHungFollower(etcd, fences)

		// A new member can start while the node hangs.
		f.start("run", "--group", "orders/support", "--partitions", "1", "--", "sleep", "600").
			logged("partition claimed", 1)
		f.requireUndisturbed(fences)
	})
}

func TestHAProxy_HidesRollingRestartOfEtcd(t *testing.T) {
	t.Parallel()

	inBothModes(t, func(f *fleet, etcd *etcdtest.Processes, _ *haproxy) {
		fences := f.startThreeMembers()

		for node := range 3 {
			etcd.Stop(node)
			etcd.Restart(node)
			awaitReady(f.t, etcd.Endpoints()[node])
			f.requireUndisturbed(fences)
		}
	})
}

func TestHAProxy_RestartStopsNoWorker(t *testing.T) {
	t.Parallel()

	inBothModes(t, func(f *fleet, _ *etcdtest.Processes, proxy *haproxy) {
		fences := f.startThreeMembers()

		proxy.process.Kill()
		proxy.start(f.t)

		// A member that had not reconnected would have lost its lease by then.
		<-time.After(f.ttl)
		f.requireUndisturbed(fences)
	})
}

func TestHAProxy_NewMemberWaitsForProxyAndEtcd(t *testing.T) {
	t.Parallel()

	inBothModes(t, func(f *fleet, etcd *etcdtest.Processes, proxy *haproxy) {
		proxy.process.Kill()
		for node := range 3 {
			etcd.Kill(node)
		}

		// The member starts first, like one whose sidecar is late.
		member := f.runScript(beater)
		member.logged("nothing listens at", 1)

		// The proxy starts, but has no node to forward to.
		proxy.start(f.t)
		member.logged("a proxy", 1)

		etcd.RestartAll()
		f.awaitBeats(nil)
		member.terminate()
	})
}

// inBothModes runs a test behind a proxy that forwards TCP connections, and behind one that forwards HTTP/2 requests.
func inBothModes(t *testing.T, test func(*fleet, *etcdtest.Processes, *haproxy)) {
	t.Helper()

	page, err := os.ReadFile("../../../docs/etcd/proxies.md")
	require.NoError(t, err)

	_, documented, found := strings.Cut(string(page), "```haproxy\n")
	require.True(t, found)
	documented, _, _ = strings.Cut(documented, "```")

	toHTTP := strings.NewReplacer(
		"mode tcp", "mode http",
		"bind :2379", "bind :2379 proto h2",
		" track", " proto h2 track",
	)

	for mode, config := range map[string]string{"TCP": documented, "HTTP2": toHTTP.Replace(documented)} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()

			// Members must not get around the proxy through the addresses that the nodes advertise.
			f, etcd := newFleetOnThreeNodes(t, func(c *embed.Config) {
				c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:1"}}
			})
			f.endpoints = etcdtest.FreeAddress(t)

			config = strings.Replace(config, "bind :2379", "bind "+f.endpoints, 1)
			for i, endpoint := range etcd.Endpoints() {
				config = strings.ReplaceAll(config, fmt.Sprintf("etcd-%d:2379", i), strings.TrimPrefix(endpoint, "http://"))
			}

			proxy := &haproxy{config: filepath.Join(t.TempDir(), "haproxy.cfg")}
			require.NoError(t, os.WriteFile(proxy.config, []byte(config), 0o600))
			proxy.start(t)

			test(f, etcd, proxy)
			for _, r := range f.runners {
				require.NotContains(t, r.stderr.String(), "etcd endpoints changed")
			}
		})
	}
}

// awaitReady waits until an etcd node serves linearizable reads.
func awaitReady(t *testing.T, endpoint string) {
	t.Helper()
	require.Eventually(t, func() bool { return serves(endpoint+"/readyz", "ok") }, harness.Timeout, 100*time.Millisecond)
}

type haproxy struct {
	config  string // the file
	process *child.Process
}

func (h *haproxy) start(t *testing.T) {
	t.Helper()

	// Debian installs it outside an ordinary user's PATH.
	path, _ := exec.LookPath("haproxy")
	command := testkit.Command(cmp.Or(path, "/usr/sbin/haproxy"), "-db", "-n", "500", "-f", h.config)
	command.Stderr = t.Output()

	var err error
	h.process, err = child.Start("haproxy", command)
	require.NoError(t, err, "install HAProxy")
	t.Cleanup(h.process.Kill)
}
