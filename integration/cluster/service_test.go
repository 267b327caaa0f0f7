//go:build integration

package cluster

import (
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// rollOutService installs examples/service as docs/go/deploy.md says, and replaces its pods.
func rollOutService(c *cluster) {
	const fleet, partitions = "deployment/orders-fleet", 6
	page, err := os.ReadFile("../../docs/go/deploy.md")
	require.NoError(c, err)
	install := regexp.MustCompile("(?s)```sh\n(helm install .*?)```").FindSubmatch(page)
	require.NotNil(c, install)
	values, err := os.ReadFile("../../examples/service/values.yaml")
	require.NoError(c, err)
	// Three nodes on one machine are slow, which must not cost them their leases.
	slow := strings.Replace(string(values), "fleet:\n", "fleet:\n  ttlSeconds: 30\n", 1)
	require.NoError(c, os.WriteFile(c.folder+"/values.yaml", []byte(slow), 0o600))
	awaitProgress := func() {
		c.Helper()
		began := time.Now()
		require.Eventually(c, func() bool {
			moving := make(map[string]bool)
			for e, times := range c.events("orders-fleet") {
				if times[len(times)-1].After(began) {
					moving[e.partition] = true
				}
			}
			return len(moving) == partitions
		}, 3*time.Minute, 200*time.Millisecond, "all partitions are handled")
	}

	c.sh("TENURE=.\n" + string(install[1]))
	awaitProgress()
	c.sh("kubectl rollout restart " + fleet + " && kubectl rollout status " + fleet)
	awaitProgress()
	pod := c.sh("kubectl get pods -l app.kubernetes.io/instance=orders --sort-by=.metadata.creationTimestamp " +
		"-o jsonpath='{.items[-1:].metadata.name}'")
	require.Contains(c, c.sh("kubectl exec "+pod+" -- busybox wget -qO- localhost:9090/metrics"), `owner_id="`+pod+`"`)
	c.sh("helm uninstall orders && kubectl wait --for=delete pod -l app.kubernetes.io/instance=orders --timeout=2m")

	events := c.events("orders-fleet")
	for e, times := range events {
		require.Len(c, times, 1, "%v is repeated", e)
		require.True(c, e.n == 0 || events[event{e.partition, e.n - 1}] != nil, "the event before %v is missing", e)
	}
	c.Logf("%d events, 0 repeated, 0 lost", len(events))
}
