//go:build integration

package integration_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// etcd and a member are lost. The other members continue from the snapshot's checkpoints. Events are repeated, but none
// is lost, and handlers do not overlap.
func TestGroup_SurvivesEtcdRestore(t *testing.T) {
	skipIfShort(t)
	t.Parallel()

	// Each start raises the Raft term. The restored etcd starts with a low one again.
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	for range 4 {
		etcd.Kill(0)
		etcd.Restart(0)
	}

	// The snapshot lacks b, and the checkpoints of some seconds.
	procedure := readRestoreProcedure(t, etcd)
	c := newProcessGroup(t, etcd.Endpoints(), 16)
	c.start("a", "c")
	c.awaitShared("a", "c")
	procedure.saveSnapshot()
	c.start("b")
	c.awaitShared("a", "b", "c")
	sleep(t, 3*time.Second)

	etcd.Kill(0)
	c.signal("c", syscall.SIGKILL)
	procedure.restore()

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
	sleep(t, 2*ttl)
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
	skipIfShort(t)
	t.Parallel()
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
	procedure := readRestoreProcedure(t, etcd)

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
	procedure.saveSnapshot()

	for range 2 {
		etcd.Kill(0)
		stopped := time.Now()
		procedure.restore()
		require.Greater(t, time.Since(stopped), ttl)

		next := write()
		require.Greater(t, next, latest)
		latest = next
	}
}

// restoreProcedure runs the commands of docs/runbooks/etcd-lost.md, as they are printed there.
type restoreProcedure struct {
	t        *testing.T
	etcd     *etcdtest.Processes // with one node
	steps    []string
	dir      string
	tools    string // the directory of etcdctl and etcdutl
	restores int
}

func readRestoreProcedure(t *testing.T, etcd *etcdtest.Processes) *restoreProcedure {
	t.Helper()
	p := &restoreProcedure{t: t, etcd: etcd, dir: t.TempDir()}

	for _, name := range []string{"etcdctl", "etcdutl"} {
		tool, err := build.Program(name, "integration/servers/etcdutl", "go.etcd.io/etcd/"+name+"/v3")
		require.NoError(t, err)
		p.tools = filepath.Dir(tool)
	}

	p.steps = documentedCommands(t, "runbooks/etcd-lost.md", "The steps")
	require.Len(t, p.steps, 4)

	return p
}

// documentedCommands returns the shell blocks in a section of a page in docs/.
func documentedCommands(t *testing.T, name, heading string) (blocks []string) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("..", "docs", name))
	require.NoError(t, err)

	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")

	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, block[1])
	}

	return blocks
}

func (p *restoreProcedure) saveSnapshot() {
	p.t.Helper()
	p.run(1, "HEALTHY_NODE="+p.etcd.Endpoints()[0])
}

// restore replaces the data of the stopped etcd with the snapshot, and starts it.
func (p *restoreProcedure) restore() {
	p.t.Helper()
	p.run(2, fmt.Sprint("LONGEST_TTL=", ttl.Seconds()))

	p.restores++
	require.NoError(p.t, os.RemoveAll(p.etcd.Dir(0)))
	p.run(3, append(p.etcd.Variables(0), fmt.Sprint("RESTORES=", p.restores))...)

	p.etcd.Restart(0)
	p.run(4, "ETCDCTL_ENDPOINTS="+p.etcd.Endpoints()[0])
}

func (p *restoreProcedure) run(step int, variables ...string) {
	p.t.Helper()
	shell := testkit.Command("sh", "-euc", p.steps[step-1])
	shell.Dir = p.dir
	shell.Env = []string{"PATH=" + p.tools + ":" + os.Getenv("PATH"), "ETCDCTL_DIAL_TIMEOUT=1m"}
	shell.Env = append(shell.Env, variables...)

	output, err := shell.CombinedOutput()
	require.NoError(p.t, err, "step %d: %s", step, output)
}
