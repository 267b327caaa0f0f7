//go:build integration

package integration_test

import (
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// etcd and a member are lost. etcd is restored from a snapshot that is some seconds old, with higher revisions, as its
// documentation requires. The other members continue from the snapshot's checkpoints. Events are repeated, but none is
// lost, and handlers do not overlap.
func TestGroup_SurvivesEtcdRestore(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	tool, err := build.Program("etcdutl", "integration/servers/etcdutl", "go.etcd.io/etcd/etcdutl/v3")
	require.NoError(t, err)
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	for range 4 { // Each start raises the Raft term. The restored etcd starts with a low one again.
		etcd.Kill(0)
		etcd.Restart(0)
	}
	c := newProcessGroup(t, etcd.Endpoints(), 16)
	c.start("a", "b", "c")
	c.awaitShared("a", "b", "c")

	snapshot := filepath.Join(t.TempDir(), "snapshot")
	save(t, c, snapshot)
	sleep(t, 3*time.Second) // Checkpoints from now on will be lost.
	etcd.Kill(0)
	c.signal("c", syscall.SIGKILL)
	lost := member.Now()
	require.NoError(t, os.RemoveAll(etcd.Dir(0)))
	restore := testkit.Command(tool, append([]string{
		"snapshot", "restore", snapshot, "--bump-revision=1000000000", "--mark-compacted",
	}, etcd.RestoreFlags(0)...)...)
	restored, err := restore.CombinedOutput()
	require.NoError(t, err, "%s", restored)
	etcd.Restart(0)

	c.etcd.Stop()
	c.client = etcd.Client(t)
	now, err := c.client.Get(t.Context(), c.prefix)
	require.NoError(t, err)
	c.etcd = checker.RecordFrom(c.client, c.prefix, now.Header.Revision, member.Now, c.follow)
	t.Cleanup(c.etcd.Stop)
	c.awaitHandled()
	leases := func() (held [2]int64) {
		for i, name := range []string{"a", "b"} {
			found, err := c.client.Get(t.Context(), c.prefix+"member/"+name)
			require.NoError(t, err)
			require.Len(t, found.Kvs, 1)
			held[i] = found.Kvs[0].Lease
		}
		return held
	}
	renewed := leases()
	sleep(t, 2*ttl)
	require.Equal(t, renewed, leases(), "leases of the restored etcd are renewed")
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
	t.Logf("%d of %d events handled again; the test took %v after the loss", stats.Repeated, stats.Events,
		(member.Now() - lost).Round(time.Millisecond))
}

func save(t *testing.T, c *processGroup, path string) {
	t.Helper()
	from, err := c.client.Snapshot(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, from.Close()) }()
	to, err := os.Create(path)
	require.NoError(t, err)
	defer func() { require.NoError(t, to.Close()) }()
	_, err = io.Copy(to, from)
	require.NoError(t, err)
}
