//go:build integration

package integration_test

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Authentication is enabled while members run. They had credentials from the start, but etcd did not check them. Their
// tokens expire after a second, including while one member is paused. All members continue, and nothing is lost.
func TestGroup_SurvivesEnablingAuthentication(t *testing.T) {
	t.Parallel()
	const root = "root" // user and password
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1, func(cfg *embed.Config) { cfg.AuthTokenTTL = 1 })
	client := etcdtest.NewClient(t, etcd.Endpoints(), func(cfg *clientv3.Config) {
		cfg.Username, cfg.Password = root, root
	})
	c := newRecordedGroup(t, client, etcd.Endpoints(), "local/events/auth", 16, func(config *member.Config) {
		config.User = root
		config.TTL = 10 * time.Second // On a busy machine, a shorter lease may expire without a fault.
	})
	c.start("a", "b", "c")
	c.awaitShared("a", "b", "c")

	etcdtest.EnableAuth(t, client, root)
	c.awaitHandled()
	held := c.held("b")
	c.signal("b", syscall.SIGSTOP)
	c.awaitReassigned("b", held)
	testkit.Sleep(t, 2*time.Second)
	c.signal("b", syscall.SIGCONT)
	c.awaitShared("a", "b", "c")
	c.start("d")
	c.awaitShared("a", "b", "c", "d")
	c.leave("a", "b", "c", "d")
	stats := c.requireGuarantees()
	require.False(t, slices.ContainsFunc(c.reports["a"], func(r member.Report) bool { return r.Kind == member.Lost }),
		"a member without a fault lost partitions")
	t.Logf("%d of %d events handled again; %d checkpoints", stats.Repeated, stats.Events, stats.Checkpoints)
}
