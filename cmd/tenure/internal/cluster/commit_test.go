package cluster_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// readOnlyMonitor checks a small etcd as a user that may only read.
type readOnlyMonitor struct {
	*cluster.Checker

	t            *testing.T
	etcd         *etcdtest.Cluster
	etcdLog      *observer.ObservedLogs
	client, root *clientv3.Client
}

func newReadOnlyMonitor(t *testing.T) *readOnlyMonitor {
	t.Helper()

	core, logs := observer.New(zap.WarnLevel)
	etcd := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(core))
		cfg.QuotaBackendBytes = 256 << 10
	})
	etcdtest.EnableAuth(t, etcd.Client(t), "secret", etcdtest.Grant{
		User: "monitor", Prefix: prefix + "/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})

	as := func(user string) *clientv3.Client {
		return etcd.Client(t, func(c *clientv3.Config) {
			c.Username = user
			c.Password = "secret"
		})
	}

	m := &readOnlyMonitor{t: t, etcd: etcd, etcdLog: logs, client: as("monitor"), root: as("root")}
	m.Checker = cluster.Settings{Settings: connect.Settings{Prefix: prefix}}.NewChecker(m.client)

	return m
}

// requireQuiet requires that only the first three checks can be logged, and that each later one still times a commit.
func (m *readOnlyMonitor) requireQuiet() {
	m.t.Helper()
	denials := func() int { return m.etcdLog.FilterMessage("failed to apply request").Len() }

	for range 3 {
		require.True(m.t, m.Check(m.t.Context()).ReadOnly)
	}

	// On a busy machine, copies of those requests may still be waiting to be applied.
	_, err := m.root.Put(m.t.Context(), "barrier", "")
	require.NoError(m.t, err)

	before := denials()
	require.Positive(m.t, before)

	server := m.etcd.Node(0).Server().Server
	for range 20 {
		committed := server.CommittedIndex()
		require.True(m.t, m.Check(m.t.Context()).ReadOnly)
		require.Greater(m.t, server.CommittedIndex(), committed)
	}

	require.Equal(m.t, before, denials())
}

func (m *readOnlyMonitor) grant(permission clientv3.PermissionType) {
	m.t.Helper()

	const key = prefix + "/"
	_, err := m.root.RoleGrantPermission(m.t.Context(), "monitor", key, clientv3.GetPrefixRangeEnd(key), permission)
	require.NoError(m.t, err)
}

func TestChecker_ReadOnlyUserIsQuietAndNoticesChanges(t *testing.T) {
	t.Parallel()
	m := newReadOnlyMonitor(t)
	m.requireQuiet()

	// The user may write for a while. Each check makes one commit, so the second one finds out.
	m.grant(clientv3.PermissionType(clientv3.PermReadWrite))
	require.True(t, m.Check(t.Context()).ReadOnly)
	require.False(t, m.Check(t.Context()).ReadOnly)

	m.grant(clientv3.PermissionType(clientv3.PermRead))
	m.requireQuiet()

	// etcd fills up.
	_, err := m.root.Put(t.Context(), "filler", strings.Repeat("x", 512<<10))
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		blocked := m.Check(t.Context()).Blocked
		require.NotNil(c, blocked)
		require.Contains(c, blocked.What, "out of space")
	}, harness.Timeout, 20*time.Millisecond)
}

// statusForRoot replaces the request for the status of authentication by one that etcd denies and logs, as older
// releases do with that request.
type statusForRoot struct{ clientv3.Auth }

func (a statusForRoot) AuthStatus(ctx context.Context) (*clientv3.AuthStatusResponse, error) {
	_, err := a.UserList(ctx)
	return nil, err
}

func TestChecker_ReadOnlyUserIsQuietOnOlderEtcd(t *testing.T) {
	t.Parallel()
	m := newReadOnlyMonitor(t)
	m.client.Auth = statusForRoot{m.client.Auth}

	m.requireQuiet()
}
