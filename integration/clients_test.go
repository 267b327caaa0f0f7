package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// callsWithClient returns every public function that needs an etcd client, with valid other arguments.
func callsWithClient(ctx context.Context) map[string]func(*clientv3.Client) (any, error) {
	group, partitions := tenure.NewGroup("orders", "billing"), balancer.Fixed("0")
	locked := func(context.Context, *lease.Lock) error { return nil }
	fetch := func(context.Context, string, tenure.Position) (page consumer.Page[int], _ error) { return page, nil }

	return map[string]func(*clientv3.Client) (any, error){
		"lease.NewKeeper": func(c *clientv3.Client) (any, error) { return lease.NewKeeper(ctx, c, nil) },
		"lease.WithLock":  func(c *clientv3.Client) (any, error) { return c, lease.WithLock(ctx, c, "/a", locked, nil) },
		"lease.Lead":      func(c *clientv3.Client) (any, error) { return c, lease.Lead(ctx, c, "/a", locked, nil) },
		"lease.Holder":    func(c *clientv3.Client) (any, error) { return lease.Holder(ctx, c, "/a") },

		"etcdstore.New":           func(c *clientv3.Client) (any, error) { return etcdstore.New(ctx, c, nil) },
		"etcdstore.NewWithKeeper": func(c *clientv3.Client) (any, error) { return etcdstore.NewWithKeeper(c, nil, nil) },
		"etcdstore.NewCheckpointStore": func(c *clientv3.Client) (any, error) {
			return etcdstore.NewCheckpointStore(ctx, c, nil)
		},

		"balancer.OpenDirectory": func(c *clientv3.Client) (any, error) { return balancer.OpenDirectory(ctx, c, group, nil) },
		"balancer.New": func(c *clientv3.Client) (any, error) {
			return balancer.New(c, group, partitions, func(context.Context, *balancer.Partition) error { return nil }, nil)
		},
		"consumer.New": func(c *clientv3.Client) (any, error) {
			handler := consumer.Each(func(context.Context, consumer.Event[int]) error { return nil })
			source := consumer.Source{Group: group, Partitions: partitions}
			return consumer.New(c, consumer.Poll(source, time.Second, fetch), handler, nil)
		},
		"job.New": func(c *clientv3.Client) (any, error) {
			return job.New(c, group, partitions, job.Whole(func(context.Context, job.Part) error { return nil }), nil)
		},
	}
}

func TestConstructors_RejectClientWithoutConnection(t *testing.T) {
	t.Parallel()
	server, err := etcdtest.Launch(t.TempDir())
	require.NoError(t, err)
	defer server.Close()

	inProcess := v3client.New(server.Server)
	defer func() { _ = inProcess.Close() }()

	for value, client := range map[string]*clientv3.Client{"nil": nil, "a client without a connection": inProcess} {
		for name, call := range callsWithClient(t.Context()) {
			_, err := call(client)
			require.ErrorIs(t, err, tenure.ErrInvalidArgument, name)
			require.ErrorContains(t, err, `is "`+value+`", want a client from clientv3.New or etcdenv.Connect`, name)
		}
	}
}
