//go:build integration

// Package cluster tests the chart and the manifests in a real Kubernetes cluster. "make cluster" runs it.
package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// cluster is the Kubernetes of up.sh. Its commands run in a folder that looks like the repository's root.
type cluster struct {
	*testing.T

	state, folder string
}

// sh runs a script, and returns its output.
func (c *cluster) sh(script string) string {
	c.Helper()
	command := testkit.CommandContext(c.Context(), "bash", "-euo", "pipefail", "-c", script)
	command.Dir, command.Stderr = c.folder, c.Output()
	out, err := command.Output()
	require.NoError(c, err, "%s\n%s", script, out)
	return strings.TrimSpace(string(out))
}

// await waits until a script prints a text.
func (c *cluster) await(want, script string) {
	c.Helper()
	require.Eventually(c, func() bool { return c.sh(script) == want }, 3*time.Minute, 200*time.Millisecond, "%s", script)
}

// keepLogs hard-links the logs of all containers, because the kubelet deletes the logs of removed pods.
func (c *cluster) keepLogs(ctx context.Context) {
	for tick := time.NewTicker(100 * time.Millisecond); ctx.Err() == nil; <-tick.C {
		logs, _ := filepath.Glob(filepath.Join(c.state, "pods/*/*/*/*.log")) // of each node, pod and container
		for _, log := range logs {
			part := strings.Split(log, "/")
			_ = os.Link(log, filepath.Join(c.state, "kept", strings.Join(part[len(part)-3:], "_"))) // It may exist.
		}
	}
}

// event is a number that a worker has printed.
type event struct {
	partition string
	n         int
}

var printed = regexp.MustCompile(`(?m)^(\S+) stdout F (\{.*"n":.*\})$`)

// events returns when the pods with these names have printed each event.
func (c *cluster) events(pods string) map[event][]time.Time {
	c.Helper()
	logs, err := filepath.Glob(filepath.Join(c.state, "kept", "*_"+pods+"-*.log"))
	require.NoError(c, err)
	found := make(map[event][]time.Time)
	for _, log := range logs {
		text, err := os.ReadFile(log)
		require.NoError(c, err)
		for _, line := range printed.FindAllSubmatch(text, -1) {
			var of struct {
				Partition string
				N         int
			}
			require.NoError(c, json.Unmarshal(line[2], &of))
			at, err := time.Parse(time.RFC3339Nano, string(line[1]))
			require.NoError(c, err)
			found[event{of.Partition, of.N}] = append(found[event{of.Partition, of.N}], at)
		}
	}
	return found
}

// repeated returns how many events the fleet has repeated, and fails if one is missing.
func (c *cluster) repeated() (repeated int) {
	c.Helper()
	events := c.events("billing-fleet")
	for e, times := range events {
		repeated += len(times) - 1
		before := event{e.partition, e.n - 1}
		require.True(c, e.n == 0 || events[before] != nil, "%v is missing", before)
	}
	c.Logf("%d events, %d repeated, 0 lost", len(events), repeated)
	return repeated
}

// awaitProgress waits until all partitions have new events.
func (c *cluster) awaitProgress() {
	c.Helper()
	began := time.Now()
	require.Eventually(c, func() bool {
		moving := make(map[string]bool)
		for e, times := range c.events("billing-fleet") {
			if times[len(times)-1].After(began) {
				moving[e.partition] = true
			}
		}
		return len(moving) == 12
	}, 3*time.Minute, 200*time.Millisecond, "all partitions are handled")
}

// requirePageFrom fails unless pods in one namespace can read the monitor's page and pods in another cannot.
func requirePageFrom(c *cluster, allowed string) {
	c.Helper()
	const other = "elsewhere"
	for _, namespace := range []string{other, allowed} {
		c.sh("kubectl create namespace " + namespace)
		c.sh("kubectl wait --for=create serviceaccount/default --timeout=1m -n " + namespace)
		c.sh("kubectl run browser --image=registry.example.com/billing-worker:1.0.0 --restart=Never -n " + namespace +
			" --command -- sh -c 'until busybox wget -qO- billing-monitor.default.svc:9090; do busybox sleep 0.2; done'")
	}
	c.await("true", "kubectl logs browser -n "+other+` | grep "can't connect" > /dev/null && echo true || true`)
	c.sh("kubectl wait --for=jsonpath={.status.phase}=Succeeded pod/browser --timeout=2m -n " + allowed)
	require.Equal(c, "Running", c.sh("kubectl get pod browser -o jsonpath={.status.phase} -n "+other))
	c.sh("kubectl delete namespace --wait=false " + allowed + " " + other)
}

// requirePrivateRegistry fails unless the registry refuses its image to a pod without a password.
func requirePrivateRegistry(c *cluster) {
	c.Helper()
	c.sh("kubectl run stranger --image=localhost:5000/tenure:0.1.0 -n kube-public")
	c.await("true", "kubectl get events -n kube-public | grep 'no basic auth' > /dev/null && echo true || true")
	c.sh("kubectl delete pod stranger --wait=false -n kube-public")
}

// TestCluster follows deploy/README.md, and then puts the fleet through the typical events of its first days.
func TestCluster(t *testing.T) {
	state := os.Getenv("TENURE_CLUSTER")
	if state == "" {
		t.Skip("make cluster runs this test, which needs a Kubernetes")
	}
	t.Setenv("ETCD_CA_DIR", t.TempDir())
	c := &cluster{t, state, t.TempDir()}
	deploy, err := filepath.Abs("../../deploy")
	require.NoError(t, err)
	require.NoError(t, os.Symlink(deploy, filepath.Join(c.folder, "deploy")))
	require.NoError(t, os.MkdirAll(filepath.Join(state, "kept"), 0o700))
	var keeping sync.WaitGroup
	keeping.Go(func() { c.keepLogs(t.Context()) })
	t.Cleanup(keeping.Wait)
	repeated := 0
	step := func(name string, do func(c *cluster)) {
		t.Helper()
		if !t.Run(name, func(t *testing.T) { do(&cluster{t, c.state, c.folder}) }) {
			t.FailNow()
		}
	}
	const (
		fleet  = "deployment/billing-fleet"
		newest = "kubectl get pods -l app.kubernetes.io/name=tenure-fleet --sort-by=.metadata.creationTimestamp -o name | " +
			"tail -1"
	)
	text, err := os.ReadFile(filepath.Join(deploy, "README.md"))
	require.NoError(t, err)
	_, chapters, _ := strings.Cut(string(text), "\n## An etcd for Tenure\n")
	chapters, _, _ = strings.Cut(chapters, "\n## Your cluster\n")
	blocks := regexp.MustCompile("(?s)```(sh|yaml)\n(.*?)```").FindAllStringSubmatch(chapters, -1)
	for _, block := range blocks {
		if block[1] == "yaml" {
			// There is no database to check. Three nodes on one machine are slow, which must not cost them their leases.
			const example = "--partitions=64, --check=pg_isready -h db]"
			require.Contains(t, block[2], example)
			values := strings.Replace(block[2], example, "--partitions=12, --check=busybox true]\n  ttlSeconds: 15", 1)
			require.NoError(t, os.WriteFile(filepath.Join(c.folder, "my-values.yaml"), []byte(values), 0o600))
		}
	}
	step("install", func(c *cluster) {
		c.sh("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
		for _, block := range blocks {
			if block[1] == "sh" {
				c.sh(block[2])
			}
		}
		c.sh("kubectl rollout status " + fleet + " deployment/billing-monitor")
		c.awaitProgress()
	})
	// From here on, the namespace of etcd and of the fleet denies all connections by default.
	step("connections are denied", func(c *cluster) {
		c.sh(`kubectl create -f - <<< '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny},
			spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}'`)
		c.sh("kubectl rollout restart " + fleet)
		c.await("true", "kubectl logs $("+newest+") | grep 'etcd does not respond yet' > /dev/null && echo true || true")
		c.sh("grep '^kubectl apply .*networkpolicies' deploy/README.md | sh")
		c.sh("kubectl rollout status " + fleet)
		c.awaitProgress()
		requirePageFrom(c, "monitoring")
	})
	step("rollout", func(c *cluster) {
		requireFewMoves(c, fleet)
		require.Zero(c, c.repeated())
	})
	step("a container is killed", func(c *cluster) {
		pod := c.sh(newest)
		c.sh("for pid in $(pgrep -f '^/usr/local/bin/tenure run'); do if grep -qzx TENURE_OWNER_ID=" +
			strings.TrimPrefix(pod, "pod/") + " /proc/$pid/environ; then kill -9 $pid; fi; done")
		c.await("1 true", "kubectl get "+pod+
			" -o jsonpath='{.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}'")
		c.awaitProgress()
		repeated = c.repeated()
	})
	step("a Go service is rolled out", rollOutService)
	step("autoscaling is enabled", func(c *cluster) {
		upgrade := "helm upgrade billing deploy/chart -f my-values.yaml --wait --set fleet.replicas=4"
		c.sh(upgrade)
		requirePods := func(want string) {
			c.Helper()
			for range 2 {
				c.sh(upgrade + ",autoscaling.enabled=true,autoscaling.minReplicas=4")
				require.Equal(c, want, c.sh("kubectl get "+fleet+" -o jsonpath={.spec.replicas}"))
			}
		}
		requirePods("4")
		c.sh("kubectl scale " + fleet + " --replicas=5") // as an autoscaler does
		requirePods("5")
		c.sh("kubectl scale " + fleet + " --replicas=4 && helm rollback billing")
		requirePods("4")
		c.awaitProgress()
		require.Equal(c, repeated, c.repeated())
	})
	step("etcd is away", func(c *cluster) {
		c.sh("kubectl scale statefulset/etcd --replicas=0")
		c.sh("kubectl wait --for=delete pod -l app.kubernetes.io/name=etcd --timeout=2m")
		node := c.sh("kubectl get pods -l app.kubernetes.io/name=tenure-fleet -o jsonpath='{.items[0].spec.nodeName}'")
		c.sh("kubectl drain " + node + " --delete-emptydir-data --timeout=3m && kubectl uncordon " + node)
		c.await("true", "kubectl logs $("+newest+") | grep 'etcd does not respond yet' > /dev/null && echo true || true")
		c.sh("kubectl scale statefulset/etcd --replicas=3 && kubectl rollout status " + fleet + " deployment/billing-monitor")
		require.Equal(c, "0", c.sh("kubectl get $("+newest+") -o jsonpath='{.status.containerStatuses[0].restartCount}'"))
		c.awaitProgress()
		repeated = c.repeated()
	})
	step("an etcd node loses its volume", func(c *cluster) {
		replaceEtcdNode(c)
		repeated = c.repeated()
	})
	step("the registry is private", requirePrivateRegistry)
	printers := startScaling(c) // The monitor needs half a minute to learn that no events arrive. The job runs meanwhile.
	requirePods := silenceMonitor(c)
	step("a job runs twice", func(c *cluster) {
		c.sh("deploy/kubernetes/certificates.sh default invoices | kubectl apply -f -")
		c.sh("sed s/billing/invoices/g deploy/kubernetes/etcd-user.yaml | kubectl apply -f -")
		c.sh("kubectl wait --for=condition=complete job/invoices-etcd-user --timeout=2m")
		for runs := 1; runs <= 2; runs++ {
			c.sh("kubectl apply -f deploy/kubernetes/job.yaml")
			c.sh("kubectl wait --for=condition=complete job/invoices --timeout=3m")
			events := c.events("invoices")
			require.Len(c, events, 5*6, "five parts of six events")
			for e, times := range events {
				require.Len(c, times, runs, e)
			}
			c.sh("kubectl delete job invoices")
		}
		require.Equal(c, repeated, c.repeated())
	})
	step("KEDA scales a fleet", printers.run)
	step("a monitor is silent", requirePods)
	step("a node dies with etcd's leader", func(c *cluster) {
		leader := c.sh(`for i in 0 1 2; do kubectl exec etcd-$i -- busybox wget -qO- localhost:2381/metrics |
			grep '^etcd_server_is_leader 1' > /dev/null && kubectl get pod etcd-$i -o jsonpath='{.spec.nodeName}'; done; true`)
		died := time.Now()
		c.sh("pkill -9 -f '^unshare .*--node " + strings.TrimPrefix(leader, "node") + "$'")
		c.awaitProgress()
		c.Logf("all partitions are handled after %v", time.Since(died).Round(100*time.Millisecond))
		c.repeated()
	})
	fmt.Println("the logs are in " + filepath.Join(state, "kept"))
}
