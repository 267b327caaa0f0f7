package etcdenv_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// The client carries the variables in a normal form: without the newline and the slash after the prefix, and without
// the brackets around an IPv4 address.
func TestSettingsOf_ReturnsVariables(t *testing.T) {
	t.Parallel()
	etcd := deployment().mustConnect(t)

	require.Equal(t, etcdenv.Settings{
		Prefix:       "/team",
		OwnerID:      "pod-1",
		Address:      "10.0.0.7:8080",
		LeaseTTL:     47 * time.Second,
		DrainTimeout: 10 * time.Millisecond,
	}, etcdenv.SettingsOf(etcd))
}

// A variable that is unset or empty leaves its setting at zero, except for the prefix. An IPv6 address keeps its
// brackets, and etcdctl's variable names the endpoints.
func TestConnect_UnsetVariablesStayZero(t *testing.T) {
	t.Parallel()
	etcd := env{
		"ETCDCTL_ENDPOINTS": etcdtest.Shared()[0],
		"TENURE_TTL":        "",
		"TENURE_ADDRESS":    "[::1]:80",
	}.mustConnect(t)

	require.Equal(t, etcdenv.Settings{Prefix: "/tenure/v1", Address: "[::1]:80"}, etcdenv.SettingsOf(etcd))
}

// A member of any kind that gets no options runs with what its deployment has set. An option overrides its variable,
// and no other.
func TestConnect_VariablesAreOptionDefaults(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := deployment().mustConnect(t)

	tests := []struct {
		name    string
		options balancer.Options
		prefix  string
		owner   string
		ttl     int64
	}{
		{"without options", balancer.Options{}, "/team", "pod-1", 47},
		{"with options", balancer.Options{Prefix: "/own", OwnerID: "me", LeaseTTL: time.Minute}, "/own", "me", 60},
	}

	for kind, create := range runners {
		for _, test := range tests {
			t.Run(kind+" "+test.name, func(t *testing.T) {
				t.Parallel()
				group := harness.Group(t)

				// The ownership record shows the prefix, the TTL, the owner ID and the address.
				stop := startWithHungHandler(t, create, etcd, group, test.options)
				requireRecord(t, etcd, test.prefix+"/"+group.String()+"/ownership", test.ttl, test.owner, "10.0.0.7:8080")

				// The handler does not drain, so the error shows the drain timeout.
				err := stop()
				require.ErrorIs(t, err, balancer.ErrDrainTimeout)
				require.ErrorContains(t, err, "10ms")
			})
		}
	}
}

// A lock uses the deployment's TTL and owner ID. Its key is not prefixed.
func TestConnect_VariablesAreLockDefaults(t *testing.T) {
	t.Parallel()
	etcd := deployment().mustConnect(t)

	require.NoError(t, lease.WithLock(t.Context(), etcd, "/defaults", func(context.Context, *lease.Lock) error {
		requireRecord(t, etcd, "/defaults", 47, "pod-1")
		return nil
	}, nil))
}

func TestConnect_LoggerServesUsersOfClient(t *testing.T) {
	t.Parallel()

	core, logs := observer.New(zap.InfoLevel)
	etcd, err := etcdenv.Connect(t.Context(), &etcdenv.Options{LookupEnv: deployment().lookup, Logger: zap.New(core)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })

	// A store and a lock each log their lease.
	logs.TakeAll()
	store, err := etcdstore.New(t.Context(), etcd, nil)
	require.NoError(t, err)
	require.NoError(t, store.Close(t.Context()))
	require.NotEmpty(t, logs.TakeAll())

	idle := func(context.Context, *lease.Lock) error { return nil }
	require.NoError(t, lease.WithLock(t.Context(), etcd, "/logged", idle, nil))
	require.NotEmpty(t, logs.FilterField(zap.String("key", "/logged")).All())

	// A member of any kind logs that it has joined, unless it has its own logger.
	for kind, create := range runners {
		for _, own := range []*zap.Logger{nil, zap.NewNop()} {
			logs.TakeAll()

			ctx, stop := context.WithCancel(t.Context())
			group := tenure.NewGroup(kind, strconv.FormatBool(own == nil))
			member, err := create(etcd, group, stop, balancer.Options{Logger: own})
			require.NoError(t, err)

			_ = member.Run(ctx) // It may not drain within 10 ms.
			require.Equal(t, own == nil, logs.FilterMessage("joined the group").Len() > 0, kind)
		}
	}
}

// deployment returns an environment that sets every default.
func deployment() env {
	return env{
		"TENURE_ENDPOINTS":     etcdtest.Shared()[0],
		"TENURE_PREFIX":        "/team/\n",
		"TENURE_OWNER_ID":      "pod-1",
		"TENURE_ADDRESS":       "[10.0.0.7]:8080",
		"TENURE_TTL":           "47s",
		"TENURE_DRAIN_TIMEOUT": "10ms",
	}
}

// runner is a member of any kind.
type runner interface {
	Run(ctx context.Context) error
}

// newRunner creates a member with one partition, whose handler calls handle.
type newRunner func(etcd *clientv3.Client, group tenure.Group, handle func(), options balancer.Options) (runner, error)

var runners = map[string]newRunner{
	"member": func(etcd *clientv3.Client, group tenure.Group, handle func(), options balancer.Options) (runner, error) {
		return balancer.New(etcd, group, balancer.Fixed("0"), func(context.Context, *balancer.Partition) error {
			handle()
			return nil
		}, &options)
	},

	"consumer": func(etcd *clientv3.Client, group tenure.Group, handle func(), options balancer.Options) (runner, error) {
		source := consumer.Source{Group: group, Partitions: balancer.Fixed("0")}
		fetch := func(_ context.Context, _ string, after tenure.Position) (consumer.Page[int], error) {
			next := tenure.At(after.SequenceNumber() + 1)
			return consumer.Page[int]{Events: []consumer.Event[int]{{Position: next}}}, nil
		}

		handler := consumer.Each(func(context.Context, consumer.Event[int]) error {
			handle()
			return nil
		})

		return consumer.New(etcd, consumer.Poll(source, time.Minute, fetch), handler, &consumer.Options{Options: options})
	},

	"job": func(etcd *clientv3.Client, group tenure.Group, handle func(), options balancer.Options) (runner, error) {
		return job.New(etcd, group, balancer.Fixed("0"), job.Whole(func(context.Context, job.Part) error {
			handle()
			return nil
		}), &job.Options{Options: options})
	},
}

// startWithHungHandler runs a member until its handler is called, which then blocks until the test ends. stop cancels
// the member, and returns its error.
func startWithHungHandler(
	t *testing.T, create newRunner, etcd *clientv3.Client, group tenure.Group, options balancer.Options,
) (stop func() error) {
	t.Helper()
	options.Logger = zap.NewNop()

	called := make(chan struct{}, 1)
	member, err := create(etcd, group, func() {
		called <- struct{}{}
		<-t.Context().Done()
	}, options)
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- member.Run(ctx) }()
	<-called

	return func() error {
		cancel()
		return <-ended
	}
}

// requireRecord requires that a prefix has one key, on a lease with this TTL, and that its value has these strings.
func requireRecord(t *testing.T, etcd *clientv3.Client, prefix string, ttl int64, texts ...string) {
	t.Helper()

	found, err := etcd.Get(t.Context(), prefix+"/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)

	for _, text := range texts {
		require.Contains(t, string(found.Kvs[0].Value), `"`+text+`"`)
	}

	granted, err := etcd.TimeToLive(t.Context(), clientv3.LeaseID(found.Kvs[0].Lease))
	require.NoError(t, err)
	require.Equal(t, ttl, granted.GrantedTTL)
}
