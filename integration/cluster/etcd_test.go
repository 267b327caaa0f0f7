//go:build integration

package cluster

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// replaceEtcdNode empties the volume of etcd-0, and follows docs/runbooks/etcd-node-lost.md.
func replaceEtcdNode(c *cluster) {
	const page = "runbooks/etcd-node-lost.md"
	steps := runbook.Commands(c, page, "The steps")
	onKubernetes := runbook.Commands(c, page, "On Kubernetes")
	require.Len(c, steps, 1)
	require.Len(c, onKubernetes, 2)

	// The pod comes back with an empty volume, and keeps exiting.
	disk := c.sh("kubectl get pv \"$(kubectl get pvc data-etcd-0 -o jsonpath={.spec.volumeName})\" " +
		"-o jsonpath={.spec.local.path}")
	require.NoError(c, os.Rename(filepath.Join(disk, "data"), filepath.Join(disk, "lost")))
	c.sh("kubectl delete pod etcd-0 --grace-period=1")
	c.await("true", "kubectl logs etcd-0 2>&1 | grep 'error setting up initial cluster' > /dev/null && echo true || true")

	// The commands share a shell. Unlike an operator, it has to wait for the port-forward, and stop it.
	const awaitForward = "trap 'kill %1; rm -r $root' EXIT\nuntil etcdctl endpoint health; do sleep 1; done\n"
	c.sh(fmt.Sprint(onKubernetes[0], awaitForward, steps[0], onKubernetes[1], "etcdctl member list"))

	require.Equal(c, "3", c.sh("kubectl get statefulset/etcd -o jsonpath={.status.readyReplicas}"))
	require.Empty(c, c.sh("kubectl get configmap etcd-bootstrap --ignore-not-found"))
	c.awaitProgress()
}
