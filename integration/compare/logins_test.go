package compare_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// loginMembers is the number of members, and of partitions.
const loginMembers = 40

// benchPasswords compares fleet startup with password authentication to startup without it.
func benchPasswords(t *testing.T, m mode) figures {
	var with, without []float64
	for range m.longRounds() {
		etcd := etcdtest.StartProcesses(t, 1, func(cfg *embed.Config) { cfg.BcryptCost = embed.NewConfig().BcryptCost })
		config := clientv3.Config{
			Endpoints: etcd.Endpoints(), DialTimeout: 2 * time.Minute, DialKeepAliveTime: 10 * time.Second,
			DialKeepAliveTimeout: 40 * time.Second, Logger: zap.NewNop(),
		}
		without = append(without, startFleet(t, config, "open"))

		etcdtest.EnableAuth(t, etcd.Client(t), "secret")
		config.Username = "root"
		config.Password = "secret"
		with = append(with, startFleet(t, config, "closed"))
		etcd.Kill(0)
	}
	return figures{"start": lessIsBetter(with, without)}
}

// startFleet starts a fleet and returns the seconds until every partition has a running handler.
func startFleet(t *testing.T, config clientv3.Config, name string) float64 {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	var handled atomic.Int64
	all := make(chan struct{}, 1)
	partitions := func(context.Context) (ids []string, err error) {
		for i := range loginMembers {
			ids = append(ids, strconv.Itoa(i))
		}
		return ids, nil
	}
	handler := func(ctx context.Context, _ *balancer.Partition) error {
		if handled.Add(1) == loginMembers {
			select {
			case all <- struct{}{}:
			default: // A partition has moved.
			}
		}
		defer handled.Add(-1)
		<-ctx.Done()
		return nil
	}
	var running errgroup.Group
	began := time.Now()
	for i := range loginMembers {
		running.Go(func() error {
			config := config
			config.DialOptions = lease.DialOptions()
			client, err := clientv3.New(config)
			if err != nil {
				return err
			}
			defer func() { _ = client.Close() }()
			member, err := balancer.New(client, tenure.NewGroup("logins", name), partitions, handler,
				&balancer.Options{OwnerID: strconv.Itoa(i)})
			if err != nil {
				return err
			}
			return member.Run(ctx)
		})
	}
	select {
	case <-all:
	case <-ctx.Done():
		t.Fatal("the fleet did not start")
	}
	took := time.Since(began).Seconds()
	stop()
	require.NoError(t, running.Wait())
	return took
}
