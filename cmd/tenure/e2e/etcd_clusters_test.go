//go:build integration

package e2e

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// The messages of a process that has found another cluster.
const (
	continuesWithOurs = "etcd endpoints lead to another cluster, continuing with ours"
	waitsForOurs      = "only another etcd cluster responds, waiting for ours"
	followsSuccessor  = "another etcd cluster has replaced ours, following it"
	etcdHasLostData   = "etcd has lost data"
	putsBack          = "checkpoints put back"
)

func TestStrayNode_IsIgnoredReportedAndAddedAgain(t *testing.T) {
	t.Parallel()

	// With its strict check, etcd rejects changes of its nodes for 5 s after they have connected to each other.
	f, etcd := newFleetOnThreeNodes(t, func(cfg *embed.Config) { cfg.StrictReconfigCheck = false })
	f.ttl = endlessTTL
	member := f.runScript(beater)
	fences := f.awaitBeats(nil)
	f.awaitCheckpoints()

	address := etcdtest.FreeAddress(t)
	f.start("monitor", "--metrics-addr", address)
	awaitServed(t, "http://"+address+"/metrics", "tenure_monitor_etcd_foreign_endpoints 0")

	// A node comes back empty, as a cluster of its own. The member notices, and the monitor raises the alert.
	allNodes := etcd.Config(0).InitialCluster
	formOwnCluster(etcd)
	member.logged(continuesWithOurs, 1)
	awaitServed(t, "http://"+address+"/metrics", "tenure_monitor_etcd_foreign_endpoints 1")
	awaitServed(t, "http://"+address+"/metrics", "tenure_monitor_etcd_up 1")
	awaitServed(t, "http://"+address+"/state", "lead to different clusters")

	// Whichever node responds first, commands use the real cluster, and the doctor names both.
	for range 20 {
		require.True(t, f.hasCheckpoints())
	}

	examined := command(t, nil, "doctor", "--endpoints", f.endpoints, "-o", "json")
	examined.require(t, exitFailure)
	require.Contains(t, examined.stdout, "its endpoints lead to different clusters")
	require.Contains(t, examined.stdout, etcd.Endpoints()[0]+" (revision 1)")

	// The operator follows the runbooks.
	blocks := runbook.Commands(t, "runbooks/etcd-two-clusters.md", "The steps")
	require.Len(t, blocks, 1)
	words := strings.Fields(strings.Replace(blocks[0], `"${STRAY_NODE:?}"`, etcd.Endpoints()[0], 1))
	listed := command(t, nil, words[1:]...)
	listed.require(t, exitOK)
	require.NotContains(t, listed.stdout, "billing")

	etcd.Wipe(0, func(cfg *embed.Config) {
		cfg.InitialCluster = allNodes
		cfg.ClusterState = embed.ClusterStateFlagExisting
	})
	runbook.Read(t, "etcd-node-lost.md").Run(1, "ETCDCTL_ENDPOINTS="+strings.Join(etcd.Endpoints()[1:], ","),
		"NODE="+etcd.Config(0).Name, "PEER_URL="+etcd.Config(0).AdvertisePeerUrls[0].String())
	etcd.Restart(0)

	// The alert resolves, and the member uses the node again. No worker was stopped.
	awaitServed(t, "http://"+address+"/metrics", "tenure_monitor_etcd_foreign_endpoints 0")
	member.awaitEndpoint(etcd.Endpoints()[0])
	f.requireUndisturbed(fences)
}

func TestStrayNode_IsNotJoinedDuringOutage(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = 2 * runTTL
	probes := etcdtest.FreeAddress(t)
	member := f.runScript(beater, "--metrics-addr", probes)
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints()

	formOwnCluster(etcd)
	member.logged(continuesWithOurs, 1)

	// The real nodes hang, so only the stray node responds. The member loses its lease, and waits.
	etcd.Pause(1)
	etcd.Pause(2)
	member.logged(waitsForOurs, 1)
	requireAliveButNotReady(t, probes)
	fences := f.awaitBeats(nil)

	// So does a new member.
	newcomerProbes := etcdtest.FreeAddress(t)
	newcomer := f.runScript(beater, "--metrics-addr", newcomerProbes)
	newcomer.logged("may have lost its data and formed another cluster", 1)
	requireAliveButNotReady(t, newcomerProbes)

	// When the real nodes resume, both work there.
	etcd.Resume(1)
	etcd.Resume(2)
	f.awaitBeats(fences)
	newcomer.logged("partition claimed", 1)

	require.Equal(t, starts, f.countStarts(), "a partition has started over")
	f.requireOneAtATime()
}

func TestStrayNode_IsNotJoinedBehindOneAddress(t *testing.T) {
	t.Parallel()

	// The nodes advertise addresses that the fleet cannot reach.
	f, etcd := newFleetOnThreeNodes(t, hideAddress(t))
	service := faultproxy.New(t, strings.TrimPrefix(etcd.Endpoints()[1], "http://"))
	f.endpoints = service.Addr()
	f.ttl = 2 * runTTL

	probes := etcdtest.FreeAddress(t)
	member := f.runScript(beater, "--metrics-addr", probes)
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints()

	// The connection breaks, and new ones lead to the stray node.
	formOwnCluster(etcd)
	service.SetTarget(strings.TrimPrefix(etcd.Endpoints()[0], "http://"))
	service.Reset()
	member.logged(waitsForOurs, 1)
	requireAliveButNotReady(t, probes)
	fences := f.awaitBeats(nil)

	// New connections lead to a real node again. The member has to give up the one to the stray node by itself.
	service.SetTarget(strings.TrimPrefix(etcd.Endpoints()[2], "http://"))
	f.awaitBeats(fences)

	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

// The stray node has authentication disabled, so it accepts every request, and makes the client discard its token.
func TestStrayNode_IsIgnoredWithPassword(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = endlessTTL
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")
	member := f.runScript(beater, "--user", "root:secret")
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints("--user", "root:secret")

	formOwnCluster(etcd)
	member.logged(continuesWithOurs, 1)

	for range 10 {
		require.True(t, f.hasCheckpoints("--user", "root:secret"))
	}

	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

// Each restore here changes the cluster's ID. The restored etcd does not know the member's token either.
func TestRestore_IsFollowed(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = runTTL
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")
	member := f.runScript(beater, "--user", "root:secret")
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints("--user", "root:secret")

	steps := runbook.Read(t, "etcd-restore.md")
	steps.Variables = []string{"ETCDCTL_USER=root:secret"}
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])

	// etcd is restored to all three nodes.
	killAll(etcd)
	steps.Restore(etcd, 3, f.ttl)
	f.awaitBeatsAfterRestore(1)

	// It is lost again, and restored to just one. That is enough for the running member, and for new commands.
	killAll(etcd)
	steps.Restore(etcd, 1, f.ttl, etcdtest.Alone)
	f.awaitBeatsAfterRestore(2)
	require.True(t, f.hasCheckpoints("--user", "root:secret"))

	member.logged(followsSuccessor, 2)
	require.NotContains(t, member.stderr.String(), etcdHasLostData)
	require.Equal(t, starts, f.countStarts(), "a partition has started over")
	f.requireOneAtATime()
}

// An operator's own script may restore with the old token. Only the revision then tells the member of the restore.
func TestRestore_WithSameClusterIDIsFollowed(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = runTTL
	member := f.runScript(beater)
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints()
	before := headerOf(t, etcd, 0)

	steps := runbook.Read(t, "etcd-restore.md")
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
	killAll(etcd)
	steps.KeepToken()
	steps.Restore(etcd, 3, f.ttl)
	require.Equal(t, before.GetClusterId(), headerOf(t, etcd, 0).GetClusterId())

	f.awaitBeatsAfterRestore(1)
	require.NotContains(t, member.stderr.String(), etcdHasLostData)
	require.Equal(t, starts, f.countStarts(), "a partition has started over")
	f.requireOneAtATime()
}

// A restored cluster begins with a low Raft term. If it had the old ID, an old node could be elected, and would replace
// the restored data with its own.
func TestRestore_IsNotUndoneByOldNode(t *testing.T) {
	t.Parallel()

	for page, takeData := range map[string]func(*etcdtest.Processes, *runbook.Steps){
		"etcd-restore.md": func(etcd *etcdtest.Processes, steps *runbook.Steps) {
			steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
			killAll(etcd)
		},
		"etcd-quorum-lost.md": func(etcd *etcdtest.Processes, steps *runbook.Steps) {
			killAll(etcd)
			steps.CopySurvivor(etcd.Dir(0))
		},
	} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()

			f, etcd := newFleetOnAgedEtcd(t)
			f.ttl = runTTL
			f.runScript(beater)
			f.awaitBeats(nil)
			starts := f.awaitCheckpoints()
			old := headerOf(t, etcd, 0)

			// etcd is restored to two nodes. The third cannot be reached, so it keeps its disk.
			steps := runbook.Read(t, "etcd-restore.md")
			takeData(etcd, steps)
			steps.Restore(etcd, 2, f.ttl)
			f.awaitBeatsAfterRestore(1)
			restored := headerOf(t, etcd, 0)

			// It returns, and has the time for several elections.
			etcd.Launch(2)
			awaitServed(t, etcd.Config(2).ListenPeerUrls[0].String()+"/version", "etcdserver")
			f.awaitMoreBeats(10)

			for node := range 2 {
				require.GreaterOrEqual(t, headerOf(t, etcd, node).GetRevision(), restored.GetRevision())
			}

			f.requireOneAtATime()
			require.Equal(t, starts, f.countStarts(), "a partition has started over")

			// With the old ID, it wins only about half of the time. It must not be able to.
			require.NotEqual(t, old.GetClusterId(), restored.GetClusterId())
		})
	}
}

// An operator restores a backup to the lost node alone. Its revision has jumped, but the real cluster still runs.
func TestRestore_BesideRunningClusterIsNotFollowed(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = runTTL
	member := f.runScript(beater)
	f.awaitBeats(nil)

	steps := runbook.Read(t, "etcd-restore.md")
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[1])
	etcd.Kill(0)
	steps.Restore(etcd, 1, 0, etcdtest.Alone)
	member.logged(continuesWithOurs, 1)

	etcd.Pause(1)
	etcd.Pause(2)
	member.logged(waitsForOurs, 1)
	require.NotContains(t, member.stderr.String(), followsSuccessor)
}

// The real nodes are lost after a stray node has appeared, and the operator restores etcd to its machine. With the old
// token, the restored cluster has the stray one's ID, at an endpoint that the member has dropped.
func TestRestore_OnStrayNodeIsFollowed(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = runTTL
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")
	member := f.runScript(beater, "--user", "root:secret")
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints("--user", "root:secret")

	steps := runbook.Read(t, "etcd-restore.md")
	steps.Variables = []string{"ETCDCTL_USER=root:secret"}
	steps.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[1])
	formOwnCluster(etcd)
	member.logged(continuesWithOurs, 1)

	killAll(etcd)
	steps.KeepToken()
	steps.Restore(etcd, 1, f.ttl)
	f.awaitBeatsAfterRestore(1)

	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

func TestLostQuorum_RunbookKeepsFencesRising(t *testing.T) {
	t.Parallel()

	f, etcd := newFleetOnThreeNodes(t)
	f.ttl = runTTL
	alice := f.runScript(beater)
	f.awaitBeats(nil)
	starts := f.awaitCheckpoints()

	// The survivor misses a change of owners, so its revision is below their fences.
	etcd.Stop(2)
	alice.terminate()
	fences := f.awaitBeats(nil)
	f.runScript(beater)
	f.awaitBeats(fences)

	killAll(etcd)
	steps := runbook.Read(t, "etcd-restore.md")
	steps.CopySurvivor(etcd.Dir(2))
	steps.Restore(etcd, 3, f.ttl)

	f.awaitBeatsAfterRestore(1)
	f.requireOneAtATime()
	require.Equal(t, starts, f.countStarts(), "a partition has started over")
}

// With the same flags, the empty cluster has the same ID, so the member cannot refuse it.
func TestEmptyEtcd_IsReportedAsLostData(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}

	// The revision is too high for the empty etcd to catch up with, even if the member knows only that of its grant.
	etcd := etcdtest.StartProcesses(t, 1)
	client := etcd.Client(t)
	for range 100 {
		_, err := client.Put(t.Context(), "key", "")
		require.NoError(t, err)
	}

	f := &fleet{t: t, endpoints: etcd.Endpoints()[0], beats: t.TempDir(), pause: "0.05", ids: []string{"0"}, ttl: runTTL}
	member := f.runScript(beater)
	starts := f.awaitCheckpoints()

	etcd.Wipe(0)
	etcd.Restart(0)
	member.logged(etcdHasLostData, 1)

	// It continues at its checkpoint.
	member.logged(putsBack, 1)
	f.awaitMoreBeats(3)
	require.Equal(t, starts, f.countStarts(), "the partition has started over")
}

func TestDev_IsWipedUnderRunningMember(t *testing.T) {
	t.Parallel()

	address := etcdtest.FreeAddress(t)
	dev, _ := startDev(t, address, testkit.DevDir(t))
	f := &fleet{t: t, endpoints: address, beats: t.TempDir(), pause: "0.05", ids: []string{"0"}, ttl: runTTL}
	member := f.runScript(beater)
	f.awaitBeats(nil)

	for wipes := 1; wipes <= 2; wipes++ {
		starts := f.awaitCheckpoints()
		require.NoError(t, dev.Process.Signal(syscall.SIGINT))
		require.NoError(t, dev.Wait())

		// A new folder is like a wiped one, but does not have to wait for the old etcd to exit.
		dev, _ = startDev(t, address, testkit.DevDir(t))
		member.logged(followsSuccessor, wipes)
		member.logged(putsBack, wipes)

		f.awaitMoreBeats(3)
		require.Equal(t, starts, f.countStarts(), "the partition has started over")
	}
}

// formOwnCluster makes the first node come back without its data, as a cluster of its own.
func formOwnCluster(etcd *etcdtest.Processes) {
	etcd.Wipe(0, etcdtest.Alone)
	etcd.Restart(0)
}

// newFleetOnAgedEtcd is [newFleetOnThreeNodes] with an etcd that has had elections, and has compacted its Raft log.
func newFleetOnAgedEtcd(t *testing.T) (*fleet, *etcdtest.Processes) {
	t.Helper()

	f, etcd := newFleetOnThreeNodes(t, func(cfg *embed.Config) {
		cfg.SnapshotCount = 100
		cfg.SnapshotCatchUpEntries = 50
	})

	for range 3 {
		etcd.RestartAll()
	}

	client := etcd.Client(t)
	for range 300 {
		// On a busy machine, an election can fail a write.
		require.Eventually(t, func() bool {
			_, err := client.Put(t.Context(), "key", "")
			return err == nil
		}, harness.Timeout, time.Millisecond)
	}

	return f, etcd
}

// headerOf returns the header of a node's status.
func headerOf(t *testing.T, etcd *etcdtest.Processes, node int) *pb.ResponseHeader {
	t.Helper()

	status, err := etcd.Client(t).Status(harness.Context(t), etcd.Endpoints()[node])
	require.NoError(t, err)

	return status.Header
}

// awaitMoreBeats waits until each partition has had n more beats.
func (f *fleet) awaitMoreBeats(n int) {
	f.t.Helper()

	wanted := make(map[string]int)
	for _, id := range f.ids {
		wanted[id] = len(f.read(id)) + n
	}

	isBehind := func(id string) bool { return len(f.read(id)) < wanted[id] }
	require.Eventually(f.t, func() bool { return !slices.ContainsFunc(f.ids, isBehind) }, harness.Timeout,
		100*time.Millisecond, "the workers have stopped")
}

func killAll(etcd *etcdtest.Processes) {
	for node := range etcd.Endpoints() {
		etcd.Kill(node)
	}
}

// awaitBeatsAfterRestore waits until every partition has a worker whose fence shows the bump of the nth restore.
func (f *fleet) awaitBeatsAfterRestore(n int64) {
	f.t.Helper()

	isBehind := func(id string) bool {
		beats := f.read(id)
		return beats[len(beats)-1].fence < n*1_000_000_000
	}

	require.Eventually(f.t, func() bool { return !slices.ContainsFunc(f.ids, isBehind) }, harness.Timeout,
		20*time.Millisecond)
}

// hasCheckpoints reports whether a new command finds a checkpoint of each partition.
func (f *fleet) hasCheckpoints(flags ...string) bool {
	f.t.Helper()

	list := []string{"checkpoint", "list", "orders/billing", "-o", "json", "--endpoints", f.endpoints}
	listed := command(f.t, nil, append(list, flags...)...)

	return strings.Count(listed.stdout, `"sequence_number"`) == len(f.ids)
}

// awaitCheckpoints waits until each partition has a checkpoint. It returns [fleet.countStarts], which can no longer
// grow unless those are lost.
func (f *fleet) awaitCheckpoints(flags ...string) (starts int) {
	f.t.Helper()

	require.Eventually(f.t, func() bool { return f.hasCheckpoints(flags...) }, harness.Timeout, 100*time.Millisecond)
	return f.countStarts()
}

// countStarts returns how many workers have counted from 1.
func (f *fleet) countStarts() (starts int) {
	for _, id := range f.ids {
		for _, b := range f.read(id) {
			if b.n == 1 {
				starts++
			}
		}
	}

	return starts
}

func awaitServed(t *testing.T, url, text string) {
	t.Helper()
	require.Eventually(t, func() bool { return serves(url, text) }, harness.Timeout, 100*time.Millisecond, text)
}

// requireAliveButNotReady waits until a process fails its readiness probe, and requires that it passes the other.
func requireAliveButNotReady(t *testing.T, address string) {
	t.Helper()

	awaitServed(t, "http://"+address+"/healthz", "")
	isNotReady := func() bool { return !serves("http://"+address+"/readyz", "") }
	require.Eventually(t, isNotReady, harness.Timeout, 100*time.Millisecond)
	require.True(t, serves("http://"+address+"/healthz", ""))
}
