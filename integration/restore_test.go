//go:build integration

package integration_test

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// etcd and a member are lost. The other members continue from the snapshot's checkpoints. Events are repeated, but none
// is lost, and handlers do not overlap.
func TestGroup_SurvivesEtcdRestore(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()

	// Each start raises the Raft term. The restored etcd starts with a low one again.
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	for range 4 {
		etcd.Kill(0)
		etcd.Restart(0)
	}

	// The snapshot lacks b, and the checkpoints of some seconds.
	procedure := runbook.Read(t, "etcd-restore.md")
	c := newProcessGroup(t, etcd.Endpoints(), 16)
	c.start("a", "c")
	c.awaitShared("a", "c")
	procedure.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
	c.start("b")
	c.awaitShared("a", "b", "c")
	testkit.Sleep(t, 3*time.Second)

	etcd.Kill(0)
	c.signal("c", syscall.SIGKILL)
	procedure.Restore(etcd, 1, ttl)

	c.etcd.Stop()
	c.client = etcd.Client(t)

	// The members may have claimed partitions already, so the new recording starts with the current owners.
	now, err := c.client.Get(t.Context(), c.prefix+"ownership/", clientv3.WithPrefix())
	require.NoError(t, err)
	for _, ownership := range now.Kvs {
		c.follow(checker.Changes([]*clientv3.Event{{Kv: ownership}}))
	}

	c.etcd = checker.RecordFrom(c.client, c.prefix, now.Header.Revision, member.Now, c.follow)
	t.Cleanup(c.etcd.Stop)
	c.awaitHandled()

	// The members keep their new leases.
	leases := func() (held [2]int64) {
		for i, name := range []string{"a", "b"} {
			require.Eventually(t, func() bool {
				found, err := c.client.Get(t.Context(), c.prefix+"member/"+name)
				if err == nil && len(found.Kvs) > 0 {
					held[i] = found.Kvs[0].Lease
				}
				return held[i] != 0
			}, time.Minute, 50*time.Millisecond)
		}
		return held
	}
	renewed := leases()
	testkit.Sleep(t, 2*ttl)
	require.Equal(t, renewed, leases(), "leases of the restored etcd are renewed")

	// The group still balances.
	c.start("d")
	c.await("the new member has partitions", func() bool { return c.shares()["d"] > 0 })
	c.awaitHandled()
	c.leave("a", "b", "d")

	stats, violations := checker.Check(c.run())
	for _, check := range []string{
		checker.NoOverlap, checker.Trusted, checker.InOrder, checker.NothingLost, checker.Handled,
	} {
		require.Empty(t, violations.Of(check), "%v", violations)
	}
	require.Positive(t, stats.Repeated, "events after the snapshot are handled again")
}

// The snapshot is taken during another node's alarm, and restored twice.
func TestRestore_DisarmsAlarmsAndReusesNoRevision(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	procedure := runbook.Read(t, "etcd-restore.md")

	write := func() int64 {
		written, err := etcd.Client(t).Put(t.Context(), "key", "")
		require.NoError(t, err)

		return written.Header.Revision
	}

	latest := write()
	_, err := pb.NewMaintenanceClient(etcd.Client(t).ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: 7, Alarm: pb.AlarmType_CORRUPT,
	})
	require.NoError(t, err)
	procedure.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])

	for range 2 {
		etcd.Kill(0)
		stopped := time.Now()
		procedure.Restore(etcd, 1, ttl)
		require.Greater(t, time.Since(stopped), ttl)

		next := write()
		require.Greater(t, next, latest)
		latest = next
	}
}

// A gRPC proxy lists no nodes, and its own responses have no cluster ID. Commands must still find the restored etcd.
func TestRestore_IsFollowedBehindProxy(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()

	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1, etcdtest.Defaults)
	procedure := runbook.Read(t, "etcd-restore.md")
	first, second := startProxy(t, etcd.Endpoints()[0]), startProxy(t, etcd.Endpoints()[0])
	endpoints := first.Address + "," + second.Address

	f := newFleet(t, newFiles(t, "a.log", "b.log"), nil, "--endpoints", endpoints, "--ttl", proxyTTL.String())
	f.start("a")
	f.awaitShared("a")

	procedure.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
	etcd.Kill(0)
	procedure.Restore(etcd, 1, proxyTTL)
	f.awaitCaughtUp()

	// A start needs only one of the proxies.
	first.Kill()
	status, output := command(t, "group", "list", "--endpoints", endpoints)
	require.Zero(t, status, output)
}

// A snapshot contains etcd's users, so the runbook must tell the operator to delete one again.
func TestRestore_BringsDeletedUserBack(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()

	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	procedure := runbook.Read(t, "etcd-restore.md")
	client := etcd.Client(t)

	// The user is deleted after the backup.
	_, err := client.UserAdd(t.Context(), "former", "password")
	require.NoError(t, err)
	procedure.Run(1, "HEALTHY_NODE="+etcd.Endpoints()[0])
	_, err = client.UserDelete(t.Context(), "former")
	require.NoError(t, err)

	etcd.Kill(0)
	procedure.Restore(etcd, 1, 0)

	found, err := etcd.Client(t).UserList(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"former"}, found.Users)

	page, err := os.ReadFile("../docs/runbooks/etcd-restore.md")
	require.NoError(t, err)
	require.Contains(t, string(page), "etcdctl user delete")
}
