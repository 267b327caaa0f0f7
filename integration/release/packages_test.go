package release

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

// The programs claim a partition and write a checkpoint, through the command in their PATH.
const (
	pythonProgram = `
from eventhubs_checkpointstore_tenure import TenureCheckpointStore

partition = {"fully_qualified_namespace": "local", "eventhub_name": "orders", "consumer_group": "billing",
             "partition_id": "0"}
with TenureCheckpointStore() as store:
    assert store.claim_ownership([{**partition, "owner_id": "a"}])
    store.update_checkpoint({**partition, "sequence_number": 7, "offset": "4096"})
`
	javaScriptProgram = `
import { TenureCheckpointStore } from 'eventhubs-checkpointstore-tenure';

const partition = {
  fullyQualifiedNamespace: 'local', eventHubName: 'orders', consumerGroup: 'billing', partitionId: '0',
};
const store = new TenureCheckpointStore();
await store.claimOwnership([{ ...partition, ownerId: 'a' }]);
await store.updateCheckpoint({ ...partition, sequenceNumber: 7, offset: '4096' });
await store.close();
`
)

// requireCheckpoint runs a program against a new etcd, and checks that the released command shows its checkpoint.
func (u *user) requireCheckpoint(program string, args ...string) {
	u.t.Helper()
	tenure := filepath.Join(u.installCommand(), "tenure")
	u.env = append(u.env, "TENURE_ENDPOINTS="+strings.Join(etcdtest.Start(u.t).Endpoints(), ","))
	u.run(program, args...)
	require.Contains(u.t, u.run(tenure, "checkpoint", "export", "orders/billing"), `"4096"`)
}

func TestWheel_InstallsAndCheckpoints(t *testing.T) {
	u := newUser(t)
	u.run("python3", "-m", "venv", "venv")
	python := filepath.Join(u.dir, "venv", "bin", "python")
	u.run(python, "-m", "pip", "install", "--quiet", u.download("eventhubs_checkpointstore_tenure-*.whl"))
	u.requireCheckpoint(python, "-c", pythonProgram)
}

func TestNPMPackage_InstallsAndCheckpoints(t *testing.T) {
	u := newUser(t)
	u.run("npm", "init", "--yes")
	u.run("npm", "install", "--no-audit", "--no-fund", u.download("eventhubs-checkpointstore-tenure-*.tgz"))
	u.requireCheckpoint("node", "--input-type=module", "--eval", javaScriptProgram)
}

// TestChart_InstallsFromRelease in integration/deploy also installs it in a cluster.
func TestChart_LintsAndRenders(t *testing.T) {
	u := newUser(t)
	helm, chart := cmp.Or(os.Getenv("HELM"), "helm"), u.download("tenure-*.tgz")
	u.run(helm, "lint", "--strict", chart)
	manifests := u.run(helm, "template", "shop", chart, "--set=prometheusRule.enabled=true,dashboard.enabled=true")
	for _, want := range []string{
		"name: shop-fleet", "name: shop-monitor", "image: ghcr.io/tenure-go/tenure:", "alert: Tenure", `"panels"`,
	} {
		require.Contains(t, manifests, want)
	}
}
