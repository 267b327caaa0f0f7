package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// "tenure top" reports that etcd is silent, instead of showing stale state as current.
func TestTop_ReportsUnreachableEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	s := see(t)
	etcd := faultproxy.New(t, strings.TrimPrefix(s.endpoints, "http://"))
	top := onTerminal(t, "top", "--endpoints", etcd.Addr(), "orders/billing")
	top.shows("8 partitions, 4 owned")
	etcd.Silence()
	top.shows("etcd has not responded for")

	// The command logs the outage too, which would garble the screen.
	require.NotContains(t, top.text(), "will retry")

	etcd.Heal(faultproxy.DropHeld)
	top.shows("8 partitions, 4 owned")
}

// SIGTERM stops every command while etcd is silent or down, within the termination grace period in
// docs/operations/fleet-settings.md.
func TestSignals_SIGTERMDuringEtcdOutage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	const drainTimeout = 2 * time.Second
	for name, lose := range map[string]func(*faultproxy.Proxy){
		"silent": (*faultproxy.Proxy).Silence, "down": (*faultproxy.Proxy).Cut,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testkit.Within(t, drainTimeout+runTTL+runTTL/10, func(t *testing.T) testkit.Interval {
				f := newFleet(t, 2)
				f.ttl = runTTL
				etcd := faultproxy.New(t, strings.TrimPrefix(f.endpoints, "http://"))
				f.endpoints = etcd.Addr()
				folder := t.TempDir()
				require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("an event\n"), 0o600))
				address := etcdtest.FreeAddress(t)
				gateway := f.start("serve", "--ttl", f.ttl.String(), "--drain-timeout", drainTimeout.String(),
					"--start", "program", "--blob-listen", address, "--account-key-file", writeAccountKey(t))
				members := []*runner{
					f.run("--drain-timeout", drainTimeout.String(), "--", "sleep", "60"),
					f.start("consume", "--source", "files:"+folder, "--group", "files/billing", "--ttl", f.ttl.String(),
						"--drain-timeout", drainTimeout.String()),
				}
				monitor := f.start("monitor", "--metrics-addr", "127.0.0.1:0")
				gateway.logged("serving", 1)
				consumeThrough(t, serve.BlobConnectionString(address, []byte(accountKey)))
				monitor.logged("serving page", 1)
				for _, member := range members {
					member.logged("partition claimed", 1)
				}
				top := onTerminal(t, "top", "--endpoints", f.endpoints, "orders/billing")
				top.shows("orders/billing")

				lose(etcd)
				began := time.Now()
				for _, each := range append(members, gateway, monitor) {
					each.signal(syscall.SIGTERM)
				}
				require.NoError(t, top.process.Signal(syscall.SIGTERM))
				for _, each := range append(members, gateway, monitor) {
					_ = each.ended() // Members fail, because they do not know whether etcd has released their partitions.
				}
				require.NoError(t, <-top.ended)
				return testkit.Since(began)
			})
		})
	}
}

func TestMemberDrain_BlamesEtcdForTimeoutDuringOutage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 1)
	f.run("--owner-id", "a", "--", "sh", "-c", beater)
	f.awaitBeats(nil)

	// The drain waits for another member, and loses its connection meanwhile.
	etcd := faultproxy.New(t, strings.TrimPrefix(f.endpoints, "http://"))
	f.endpoints = etcd.Addr()
	drain := f.startOperator("member drain orders/billing a --timeout 5s")
	drain.logged("draining: waiting for 1 partition", 1)
	etcd.Silence()

	drain.requireStatus(int(problem.Etcd))
	require.Contains(t, drain.stderr.String(), "the drain was requested, but etcd does not report its result")
}

// Commands that start while etcd is down log why they are waiting, are not ready, and continue when it is back.
func TestCommands_WaitForEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)
	etcd := faultproxy.New(t, strings.TrimPrefix(f.endpoints, "http://"))
	f.endpoints = etcd.Addr()
	etcd.Cut()
	folder := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("an event\n"), 0o600))
	addressed := regexp.MustCompile(`/readyz {"address": "(.*?)"}`)
	waiting := map[*runner]string{
		f.run("--metrics-addr", "127.0.0.1:0", "--", "sleep", "60"): "partition claimed",
		f.start("consume", "--source", "files:"+folder, "--metrics-addr", "127.0.0.1:0",
			"--group", "files/billing"): "partition claimed",
		f.start("monitor", "--metrics-addr", "127.0.0.1:0"): "serving page",
		f.start("serve", "--", "sleep", "60"):               "program started",
	}
	for command := range waiting {
		command.logged("etcd does not respond yet (will retry)", 1)
		if address := addressed.FindStringSubmatch(command.stderr.String()); address != nil {
			response, err := http.Get("http://" + address[1] + "/readyz")
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Equal(t, http.StatusServiceUnavailable, response.StatusCode)
		}
	}
	etcd.Heal(faultproxy.DropHeld)
	for command, works := range waiting {
		command.logged(works, 1)
	}
}
