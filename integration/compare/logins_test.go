package compare_test

import (
	"context"
	"os"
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
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

const aboutLogins = "### Authentication\n\n40 members start simultaneously, each with its own client. Time is " +
	"measured until all 40 partitions have a running handler. etcd runs in a separate process, with its default bcrypt " +
	"cost."

// loginMembers is the number of members, and of partitions.
const loginMembers = 40

// logins compares fleet startup with password authentication to startup without it, and to the time for authentication
// alone.
func logins(t *testing.T, rounds int) []figure {
	t.Helper()
	var open, closed, ratio, serial []float64
	for range rounds {
		etcd := etcdtest.StartProcesses(t, 1, func(cfg *embed.Config) { cfg.BcryptCost = embed.NewConfig().BcryptCost })
		config := clientv3.Config{
			Endpoints: etcd.Endpoints(), DialTimeout: 2 * time.Minute, DialKeepAliveTime: 10 * time.Second,
			DialKeepAliveTimeout: 40 * time.Second, Logger: zap.NewNop(),
		}
		without := startFleet(t, config, "open")
		etcdtest.EnableAuth(t, etcd.Client(t), "secret")
		config.Username, config.Password = "root", "secret"
		with := startFleet(t, config, "closed")

		const sample = 5
		began := time.Now()
		for range sample {
			client, err := clientv3.New(config)
			require.NoError(t, err)
			require.NoError(t, client.Close())
		}
		alone := time.Since(began).Seconds() / sample * loginMembers
		open, closed = append(open, without), append(closed, with)
		ratio, serial = append(ratio, with/without), append(serial, with/alone)
		etcd.Kill(0)
	}
	return []figure{
		{name: "without a password", values: open, unit: "s"},
		{name: "with a password", values: closed, unit: "s"},
		{name: "ratio of the two", values: ratio, unit: "×"},
		{
			name: "with a password, relative to authenticating each member once, sequentially", values: serial, unit: "×",
			limit: new(1.5),
		},
	}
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

// TestLogins prints the authentication section of TestBenchmarks.
func TestLogins(t *testing.T) {
	if os.Getenv("TENURE_BENCH") == "" {
		t.Skip("set TENURE_BENCH=quick")
	}
	t.Log(figures(aboutLogins, logins(t, 3)...))
}
