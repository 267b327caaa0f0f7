//go:build integration

package e2e

import (
	"crypto/x509"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// This etcd requires TLS, a client certificate and a password.
func TestEmptyEtcd_RunbookStartsNothingOver(t *testing.T) {
	t.Parallel()

	files, err := transport.SelfCert(zap.NewNop(), t.TempDir(), []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	cert, key := files.CertFile, files.KeyFile

	f, etcd := newFleetOnThreeNodes(t, etcdtest.TLS(cert, key))
	f.ttl = 2 * runTTL

	secure, err := etcd.Config(0).ClientTLSInfo.ClientConfig()
	require.NoError(t, err)
	withTLS := func(config *clientv3.Config) { config.TLS = secure }
	raiseRevision(t, etcd, withTLS)
	etcdtest.EnableAuth(t, etcd.Client(t, withTLS), "secret")

	// The operator's shell has the variables of both tenure and etcdctl.
	steps := f.readLossRunbook()
	steps.InstallEtcd()
	for _, program := range []string{"TENURE", "ETCDCTL"} {
		steps.Variables = append(steps.Variables, program+"_CACERT="+cert, program+"_CERT="+cert, program+"_KEY="+key,
			program+"_USER=root", program+"_PASSWORD=secret")
	}

	access := []string{"--cacert", cert, "--cert", cert, "--key", key, "--user", "root:secret"}
	operate := func(args ...string) string {
		return command(t, nil, slices.Concat(args, access, []string{"--endpoints", f.endpoints})...).stdout
	}
	doctor := func() string { return operate("doctor", "-o", "json") }

	// Alice and Bob share the partitions, and there is a backup.
	alice := f.runScript(beater, slices.Concat(access, []string{"--owner-id", "alice"})...)
	bob := f.runScript(beater, slices.Concat(access, []string{"--owner-id", "bob"})...)
	f.awaitBeats(nil)
	require.Eventually(t, func() bool {
		listed := operate("partition", "list", "orders/billing")
		return strings.Count(listed, " alice ") == 3 && strings.Count(listed, " bob ") == 3
	}, harness.Timeout, 200*time.Millisecond)

	starts := f.awaitCheckpoints(access...)
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])

	// All nodes lose their data, and form another cluster. Bob dies meanwhile.
	killAll(etcd)
	bob.signal(syscall.SIGKILL)
	require.Error(t, bob.ended())

	for node := range 3 {
		etcd.Wipe(node, etcdtest.NewClusterID)
	}

	etcd.RestartAll()
	alice.logged(followsSuccessor, 1)
	alice.logged(putsBack, 1)

	// The operator creates the users again, and continues Bob's partitions from the backup.
	etcdtest.EnableAuth(t, etcd.Client(t, withTLS), "secret")
	examined := doctor()
	require.Contains(t, examined, "3 partitions are still paused")
	require.Contains(t, examined, "RESTORES=1")

	paused := steps.Section("etcd-lost.md", "Partitions that stay paused")
	paused.Run(1, "BACKUP=snapshot.db", "TEMPORARY="+etcdtest.FreeAddress(t))
	paused.Run(2)
	paused.Run(3)
	f.awaitMoreBeats(2)

	// A restore of the healed etcd raises the fencing tokens.
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
	killAll(etcd)
	steps.Restore(etcd, 3, f.ttl)
	f.awaitBeatsAfterRestore(1)

	require.Eventually(t, func() bool { return !strings.Contains(doctor(), "etcd-lost.md") }, harness.Timeout, time.Second)
	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

// Behind one address for all nodes, a new cluster looks like a stray node.
func TestEmptyEtcd_StrandedProcessLogsItsPositions(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t, hideAddress(t))
	service := faultproxy.New(t, strings.TrimPrefix(etcd.Endpoints()[0], "http://"))
	f.endpoints = service.Addr()
	f.ttl = 2 * runTTL

	member := f.runScript(beater)
	f.awaitBeats(nil)
	f.awaitCheckpoints()
	f.awaitMoreBeats(2)
	starts := f.countStarts()

	for node := range 3 {
		etcd.Wipe(node, etcdtest.NewClusterID)
	}

	etcd.RestartAll()
	member.logged("position that etcd may have lost", len(f.ids))
	require.NotContains(t, member.stderr.String(), followsSuccessor)

	// The operator saves the log, stops the process, imports the positions, and starts it again.
	steps := f.readLossRunbook().Section("etcd-lost.md", "Positions in the log")
	require.NoError(t, os.WriteFile(steps.Path("fleet.log"), []byte(member.stderr.String()), 0o600))
	member.signal(syscall.SIGKILL)
	require.Error(t, member.ended())

	steps.Run(1)
	f.runScript(beater)
	f.awaitMoreBeats(2)
	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

func TestEmptyEtcd_GatewayWithoutStartHealsItsGroup(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 1)
	raiseRevision(t, etcd)
	f := &fleet{t: t, endpoints: etcd.Endpoints()[0]}

	// The group has started, so the gateway needs no flag. Its program reaches event 812.
	f.operate("checkpoint import ns/orders/billing --any-group --names lowercase "+writeBackup(t, "2")).
		require(t, exitOK, "set")
	gateway := startGateway(t, f.endpoints, "--ttl", "4s", "--", "sh", "-c", printsStorage)
	storage := gateway.line(t)
	_, checkpoint := consumeThrough(t, storage)
	checkpoint(812)

	etcd.Wipe(0)
	etcd.Restart(0)
	gateway.log.Await(t, putsBack, 1, harness.Timeout)
	require.Contains(t, f.operate("checkpoint export ns/orders/billing").stdout, `"sequence_number":812`)

	// In a new group, this claim would make the gateway exit.
	require.Eventually(t, func() bool { return tryClaim(t, storage, "1") }, harness.Timeout, 100*time.Millisecond)
	require.NotContains(t, gateway.log.String(), "--start is required")
}

func TestMonitor_ReportsLossToAnonymousClients(t *testing.T) {
	t.Parallel()

	s := newSituation(t)
	s.pauseAsLost("0", "1")
	s.put("control/lost", `{"revision":48211}`)
	s.put("control/kind", `{"kind":"stream"}`)

	address := etcdtest.FreeAddress(t)
	s.fleet.start("monitor", "--metrics-addr", address)

	awaitServed(t, "http://"+address+"/metrics", `tenure_monitor_group_partitions_lost{group="local/orders/billing"} 2`)
	awaitServed(t, "http://"+address+"/metrics", `tenure_monitor_group_restores_needed{group="local/orders/billing"} 1`)

	page := "http://" + address + "/state?group=local/orders/billing"
	awaitServed(t, page, "tenure partition resume local/orders/billing --lost")
	awaitServed(t, page, "RESTORES=1")
}

// raiseRevision makes sure that an empty etcd does not reach the old revision before the processes have returned.
func raiseRevision(t *testing.T, etcd *etcdtest.Processes, changes ...func(*clientv3.Config)) {
	t.Helper()

	client := etcd.Client(t, changes...)
	for range 200 {
		_, err := client.Put(t.Context(), "key", "")
		require.NoError(t, err)
	}
}

// readLossRunbook returns the steps of etcd-restore.md, with what etcd-lost.md needs for the fleet's group.
func (f *fleet) readLossRunbook() *runbook.Steps {
	f.t.Helper()

	self, err := os.Executable()
	require.NoError(f.t, err)

	steps := runbook.Read(f.t, "etcd-restore.md")
	steps.Install("tenure", self)
	steps.Variables = []string{"TENURE_TEST_AS_COMMAND=1", "TENURE_ENDPOINTS=" + f.endpoints, "GROUP=local/orders/billing"}

	return steps
}
