//go:build integration

package integration_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The three etcd nodes are upgraded one at a time, from 3.5 to 3.6 and then to 3.7, as docs/etcd/maintenance.md
// describes. A group writes checkpoints throughout. No event is lost or repeated.
func TestGroup_SurvivesRollingEtcdUpgrade(t *testing.T) {
	t.Parallel()
	etcd35, etcd36, etcd37 := etcdBinary(t, "etcd35"), etcdBinary(t, "etcd36"), memberBinary(t)
	const members = 3
	etcd := etcdtest.StartEtcdBinary(t, etcd35, members, etcdtest.Defaults)
	c := newProcessGroup(t, etcd.Endpoints(), 6, func(config *member.Config) {
		// On a busy machine, a shorter lease may expire, and events would be repeated.
		config.TTL, config.CheckpointEvery = 10*time.Second, 5
	})
	c.start("a", "b", "c")
	c.awaitShared("a", "b", "c")
	replaceAll := func(version, binary string, options ...etcdtest.Option) {
		t.Helper()
		began := member.Now()
		for m := range members {
			awaitHealthy(t, c.client, etcd.Endpoints())
			etcd.Replace(m, binary, options...)
		}
		awaitStatus(t, c.client, etcd.Endpoints(), func(_, status *clientv3.StatusResponse) bool {
			return strings.HasPrefix(status.StorageVersion, version+".")
		})
		c.awaitHandled()
		t.Logf("all members have version %s after %v", version, (member.Now() - began).Round(time.Millisecond))
	}
	snapshotCount := func(n uint64) etcdtest.Option { return func(cfg *embed.Config) { cfg.SnapshotCount = n } }

	etcd.Replace(0, etcd36)
	awaitHealthy(t, c.client, etcd.Endpoints())
	etcd.Replace(0, etcd35) // A node can be downgraded while others still run the old version.
	replaceAll("3.6", etcd36)
	replaceAll("3.6", etcd36, snapshotCount(1)) // 3.7 cannot read what 3.5 has written to the log.
	replaceAll("3.7", etcd37, snapshotCount(embed.NewConfig().SnapshotCount))

	c.leave("a", "b", "c")
	stats := c.requireGuarantees()
	require.Zero(t, stats.Repeated, "repeated events")
	t.Logf("%d events, %d checkpoints", stats.Events, stats.Checkpoints)
}

// awaitHealthy waits until `etcdctl endpoint status` would show a healthy cluster: no errors, one leader, and no node
// behind the first one.
func awaitHealthy(t *testing.T, client *clientv3.Client, endpoints []string) {
	t.Helper()
	awaitStatus(t, client, endpoints, func(first, status *clientv3.StatusResponse) bool {
		return len(status.Errors) == 0 && status.Leader != 0 && status.Leader == first.Leader &&
			status.RaftTerm == first.RaftTerm && status.RaftAppliedIndex >= first.RaftAppliedIndex
	})
}

// awaitStatus waits until a condition holds for the status of each etcd node. The condition also receives the status of
// the first node.
func awaitStatus(
	t *testing.T, client *clientv3.Client, endpoints []string, condition func(first, status *clientv3.StatusResponse) bool,
) {
	t.Helper()
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var first *clientv3.StatusResponse
		for i, endpoint := range endpoints {
			status, err := client.Status(ctx, endpoint)
			if err != nil {
				return false
			}
			if i == 0 {
				first = status
			}
			if !condition(first, status) {
				return false
			}
		}
		return true
	}, awaitTimeout, 100*time.Millisecond)
}
