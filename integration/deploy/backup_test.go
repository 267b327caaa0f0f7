package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// backupPod returns the pod of the CronJob that takes snapshots.
func backupPod(t *testing.T) core.PodSpec {
	t.Helper()

	text, err := os.ReadFile("../../deploy/kubernetes/etcd-backup.yaml")
	require.NoError(t, err)

	objects := documents(t, "etcd-backup.yaml", string(text))

	return decode[batch.CronJob](t, objects[1]).Spec.JobTemplate.Spec.Template.Spec
}

// commandOn returns a container's command, with a directory in place of its volume.
func commandOn(volume string, c core.Container) []string {
	words := slices.Clone(c.Command)
	for i := range words {
		words[i] = strings.ReplaceAll(words[i], c.VolumeMounts[0].MountPath, volume)
	}

	return words
}

func TestBackup_IsRotatedAndCanBeRestored(t *testing.T) {
	const key = "/tenure/v1/local/orders/billing/checkpoint/0"

	tool := program(t, "deploy/etcdctl", ".", "go.etcd.io/etcd/etcdctl/v3")
	pod := backupPod(t)

	// etcd has the users of the manifests, and a checkpoint.
	etcd := startSecureEtcd(t)
	put := []string{"put", key, `{"sequence_number":812}`}
	for _, args := range append(steps(t, append(monitorUser(t), manifests(t)...)), put) {
		out, err := etcd.run("root", tool, args...)
		require.NoError(t, err, "%v: %s", args, out)
	}

	// The volume has all the snapshots that it keeps.
	volume := t.TempDir()
	for minute := range 48 {
		name := fmt.Sprintf("etcd-20000101T00%02d00Z.db", minute)
		require.NoError(t, os.WriteFile(filepath.Join(volume, name), nil, 0o600))
	}

	// A fleet's user gets no snapshot, but the pod's does.
	save := commandOn(volume, pod.InitContainers[0])
	require.Equal(t, "etcdctl", save[0])

	out, err := etcd.run("billing", tool, save[1:]...)
	require.Error(t, err)
	require.Contains(t, out, "permission denied")

	out, err = etcd.run(strings.TrimSuffix(pod.Volumes[1].Secret.SecretName, "-etcd-tls"), tool, save[1:]...)
	require.NoError(t, err, out)

	// The new snapshot replaces the oldest.
	words := commandOn(volume, pod.Containers[0])
	rotate := testkit.Command(words[0], words[1:]...)
	rotate.Env = append(os.Environ(), "KEEP="+variablesOf(pod.Containers[0])["KEEP"])
	output, err := rotate.CombinedOutput()
	require.NoError(t, err, "%s", output)

	kept, err := filepath.Glob(filepath.Join(volume, "*"))
	require.NoError(t, err)
	require.Len(t, kept, 48)
	require.Equal(t, "etcd-20000101T000100Z.db", filepath.Base(kept[0]))

	// The runbook restores it, with the checkpoint and the fleet's user.
	const peer = "http://localhost:2380"

	data := filepath.Join(t.TempDir(), "data")
	procedure := runbook.Read(t, "etcd-restore.md")
	require.NoError(t, os.Symlink(kept[47], procedure.Path("snapshot.db")))
	procedure.Run(3, "RESTORES=1", "ETCD_NAME=member0", "ETCD_DATA_DIR="+data, "ETCD_INITIAL_CLUSTER=member0="+peer,
		"ETCD_INITIAL_ADVERTISE_PEER_URLS="+peer)

	restored := startSecureEtcd(t, func(cfg *embed.Config) { cfg.Dir = data })
	out, err = restored.run("billing", tool, "get", key)
	require.NoError(t, err, out)
	require.Contains(t, out, `{"sequence_number":812}`)
}

// The snapshot is taken with etcd's own image, which has etcdctl, and at a name in etcd's certificate.
func TestBackup_MatchesEtcd(t *testing.T) {
	save := backupPod(t).InitContainers[0]
	nodes := newEtcdNodes(t, certificates["certificates.sh"](t))
	require.Equal(t, nodes.container().Image, save.Image)

	require.Equal(t, "https://"+nodes.set.Spec.ServiceName+":2379", variablesOf(save)["ETCDCTL_ENDPOINTS"])

	server := nodes.certificate("etcd-server-tls").Certificates[0].Leaf
	require.NoError(t, server.VerifyHostname(nodes.set.Spec.ServiceName))
}
