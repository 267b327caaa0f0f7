package cluster_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

const prefix = "/tenure/v1"

// slowWrites answers reads, but no transaction in time, as etcd does with slow disks.
type slowWrites struct{ clientv3.KV }

func (s slowWrites) Txn(ctx context.Context) clientv3.Txn { //nolint:ireturn // The interface demands it.
	<-ctx.Done()
	return s.KV.Txn(ctx)
}

// An etcd that answers readers may accept no writes. Check finds out why, and changes nothing.
func TestCheck_ReportsWhyWritesAreBlocked(t *testing.T) {
	t.Parallel()
	settings := cluster.Settings{Settings: connect.Settings{Prefix: prefix}}
	full := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	client := full.Client(t)
	before, err := client.Put(t.Context(), prefix+"/key", "value")
	require.NoError(t, err)
	found := settings.Check(t.Context(), client)
	require.Nil(t, found.Blocked)
	require.NoError(t, found.Unavailable)
	now, err := client.Get(t.Context(), prefix+"/key")
	require.NoError(t, err)
	require.Equal(t, before.Header.Revision, now.Header.Revision)
	full.FillUp(t)
	found = settings.Check(t.Context(), client)
	require.Contains(t, found.Blocked.What, "out of space")
	require.Regexp(t, `etcdctl compact \d+`, found.Blocked.Do.String())
	require.NoError(t, found.Unavailable)

	slow := etcdtest.Start(t).Client(t)
	slow.KV = slowWrites{slow.KV}
	require.Contains(t, settings.Check(t.Context(), slow).Blocked.What, "needs more than 2s to store a write")

	differs := etcdtest.Start(t).Client(t)
	status, err := differs.Status(t.Context(), differs.Endpoints()[0])
	require.NoError(t, err)
	_, err = pb.NewMaintenanceClient(differs.ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: status.Header.MemberId, Alarm: pb.AlarmType_CORRUPT,
	})
	require.NoError(t, err)
	require.Contains(t, settings.Check(t.Context(), differs).Blocked.What, "CORRUPT")

	denies := etcdtest.Start(t)
	etcdtest.EnableAuth(t, denies.Client(t), "secret", etcdtest.Grant{
		User: "member", Prefix: prefix + "/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})
	reader := denies.Client(t, func(c *clientv3.Config) { c.Username, c.Password = "member", "secret" })
	settings.User = "member"
	found = settings.Check(t.Context(), reader)
	require.Nil(t, found.Blocked)
	require.True(t, found.ReadOnly)
}

func TestCheck_OutOfSpace(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 1 << 20 })
	filler := etcd.Client(t)
	var full error
	for value := strings.Repeat("x", 100<<10); full == nil; {
		_, full = filler.Put(t.Context(), "/fill", value)
	}
	require.ErrorContains(t, full, "space")
	settings := cluster.Settings{
		Settings: connect.Settings{Endpoints: etcd.Endpoints(), Prefix: prefix, DialTimeout: 20 * time.Second},
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		connected, err := cluster.Connect(t.Context(), settings, zaptest.NewLogger(t))
		require.NoError(c, err, "an etcd without space still reads")
		defer connected.Close() //nolint:errcheck // It has only read.
		blocked := settings.Check(t.Context(), connected.Client).Blocked
		require.NotNil(c, blocked)
		require.ErrorContains(c, blocked, "out of space")
		require.ErrorContains(c, blocked, "alarm disarm")
	}, 20*time.Second, 50*time.Millisecond)
	var connected cluster.Cluster
	require.ErrorContains(t, connected.Explain(full), "out of space")
	other := errors.New("something else")
	require.Equal(t, other, connected.Explain(other))
}

// The client's first three endpoints are gone, and its connection to the fourth hangs.
func TestCheck_IgnoresDeadEndpoints(t *testing.T) {
	t.Parallel()
	settings := cluster.Settings{Settings: connect.Settings{Prefix: prefix}}
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })

	hung := faultproxy.New(t, etcd.Node(0).Address())
	client := etcdtest.NewClient(t, []string{hung.Addr()})
	healthy := inspect.Etcd{Revision: 1}
	require.Equal(t, healthy, settings.Check(t.Context(), client))

	hung.Cut()
	client.SetEndpoints(etcdtest.FreeAddress(t), etcdtest.FreeAddress(t), etcdtest.FreeAddress(t),
		hung.Addr(), etcd.Node(0).Address())

	// This is the monitor's time limit.
	check := func() inspect.Etcd {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		return settings.Check(ctx, client)
	}

	// Of three consecutive requests, at least one goes to the hung connection.
	require.Eventually(t, func() bool { return check() == healthy }, time.Minute, time.Millisecond)

	// Both the monitor and members notice when etcd is full.
	etcd.FillUp(t)
	store, err := groups.Open(client, prefix, zaptest.NewLogger(t))
	require.NoError(t, err)
	defer store.Close()

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for range 4 {
			require.True(c, store.Session.NoSpace(t.Context()))
		}

		blocked := check().Blocked
		require.NotNil(c, blocked)
		require.Contains(c, blocked.What, "out of space")
	}, time.Minute, time.Millisecond)
}

// A follower is cut off from its peers, and then etcd fills up.
func TestCheck_IgnoresStatusOfIsolatedFollower(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It starts three processes, and waits for an election timeout.
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 3, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	client := etcd.Client(t)
	leader := etcd.Leader()
	follower := (leader + 1) % 3

	etcd.Isolate(follower)
	require.Eventually(t, func() bool {
		status, err := client.Status(t.Context(), etcd.Endpoints()[follower])
		return err == nil && status.Leader == 0
	}, time.Minute, 50*time.Millisecond)

	_, err := etcdtest.NewClient(t, etcd.Endpoints()[leader:leader+1]).Put(t.Context(), "x", strings.Repeat("x", 512<<10))
	require.ErrorContains(t, err, "space")

	// One of three consecutive requests goes to that follower.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		for range 3 {
			status, err := etcdrpc.Status(ctx, client)
			require.NoError(c, err)
			require.NotNil(c, cluster.AlarmIn(status))
		}
	}, time.Minute, 50*time.Millisecond)
}
