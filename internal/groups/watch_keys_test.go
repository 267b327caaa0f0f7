package groups

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/session"
)

// The watches of a client share a watch stream. etcd checks the token with which that was opened, and rejects new
// watches on it once the token is invalid. So a store's watches use separate watch streams.
func TestStore_StartsWatchesAfterTokenInvalidation(t *testing.T) {
	t.Parallel()
	cluster, ctx, group := etcdtest.Start(t), harness.Context(t), harness.Group(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
		User: "app", Prefix: "/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	as := func(user string) *clientv3.Client {
		return cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = user, "secret" })
	}
	client, root := as("app"), as("root")
	s := startStore(t, client, nil, nil)
	other := startStore(t, root, harness.StartKeeper(t, root, 0), nil)
	owned := claimAll(t, other, harness.Claims(group, "other", harness.Partitions(1)))
	await := func(what string, told chan bool) {
		t.Helper()
		select {
		case <-told:
		case <-ctx.Done():
			t.Fatalf("%s is not told", what)
		}
	}

	keeps := client.Watch(clientv3.WithRequireLeader(ctx), "/n", clientv3.WithCreatedNotify())
	created := <-keeps
	require.NoError(t, created.Err())
	_, err := root.UserChangePassword(ctx, "app", "secret") // which invalidates its tokens
	require.NoError(t, err)
	refused := <-client.Watch(clientv3.WithRequireLeader(ctx), "/n")
	require.ErrorContains(t, refused.Err(), "invalid auth token")

	listed, feeds, free := make(chan bool, 9), make(chan bool, 9), make(chan bool, 9)
	s.Store.Session.Go(func() {
		_ = s.Store.Session.Follow(s.Store.Session.Context(), session.Feed{
			From: "/n", To: "/o",
			Reset: func([]*mvccpb.KeyValue, int64) { listed <- true },
			Apply: func([]*clientv3.Event, int64) { feeds <- true },
		})
	})
	await("the listing", listed)
	require.NoError(t, s.AwaitUnowned(ctx, group, harness.Partitions(1), nil, func(string, string) { free <- true }))
	_, err = root.Put(ctx, "/n", "")
	require.NoError(t, err)
	await("a feed", feeds)
	require.NoError(t, other.Release(ctx, owned...))
	await("a partition's waiter", free)
}
