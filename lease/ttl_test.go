package lease

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/defaults"
)

const defaultTTLMessage = "using the default lease TTL"

// The default TTL is 10 s, or longer if etcd's elections take longer. It is logged, because it is in no configuration.
func TestDefaultTTL_FollowsElectionTimeout(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		heartbeatMs, electionMs uint
		want                    time.Duration
	}{
		"short":   {heartbeatMs: 10, electionMs: 100, want: 10 * time.Second},
		"default": {heartbeatMs: 100, electionMs: 1000, want: 10 * time.Second},
		"long":    {heartbeatMs: 1000, electionMs: 5000, want: 35 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			cluster := etcdtest.Start(t, withRaftTiming(test.heartbeatMs, test.electionMs))
			core, logs := observer.New(zap.InfoLevel)
			keeper, err := NewKeeper(testContext(t), cluster.Client(t), &Options{Logger: zap.New(core)})
			require.NoError(t, err)

			require.Equal(t, test.want, keeper.TTL())
			require.Equal(t, test.want, awaitTerm(t, keeper).TTL())
			require.NoError(t, keeper.Close(testContext(t)))
			require.Equal(t, 1, logs.FilterMessage(defaultTTLMessage).FilterField(zap.Duration("ttl", test.want)).Len())
		})
	}
}

// A configured TTL applies even if it is shorter than the default for this etcd.
func TestDefaultTTL_DoesNotOverrideOption(t *testing.T) {
	t.Parallel()

	const ttl = 12 * time.Second

	cluster := etcdtest.Start(t, withRaftTiming(1000, 5000))
	core, logs := observer.New(zap.InfoLevel)
	keeper, err := NewKeeper(testContext(t), cluster.Client(t), &Options{TTL: ttl, Logger: zap.New(core)})
	require.NoError(t, err)

	require.Equal(t, ttl, keeper.TTL())
	require.Equal(t, ttl, awaitTerm(t, keeper).TTL())
	require.NoError(t, keeper.Close(testContext(t)))
	require.Zero(t, logs.FilterMessage(defaultTTLMessage).Len())
}

// Each call of WithLock has its own keeper. Only the first one of a client pays for probing etcd's shortest TTL.
func TestDefaultTTL_IsProbedOncePerClient(t *testing.T) {
	t.Parallel()

	// A probe asks for a lease of one second.
	var probes atomic.Int64
	client := etcdtest.Start(t).Client(t, interceptCalls(func(_ context.Context, call unaryCall) error {
		err := call.send()
		if grant, ok := call.request.(*pb.LeaseGrantRequest); ok && grant.GetTTL() == 1 && err == nil {
			probes.Add(1)
		}

		return err
	}))

	doNothing := func(context.Context, *Lock) error { return nil }
	for range 3 {
		require.NoError(t, WithLock(testContext(t), client, "/lock", doNothing, nil))
	}

	require.EqualValues(t, 1, probes.Load())
}

// Handlers stop a tenth of the TTL before trust expires. With the default TTL, an election never stops them, regardless
// of when it starts.
func TestDefaultTTL_OutlastsElection(t *testing.T) {
	const (
		electionTimeout = 5 * time.Second
		shortestTTL     = 7 * time.Second // the least that etcd derives from that election timeout
	)

	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.ttl = defaults.LeaseTTL(shortestTTL)
		etcd.delayMessages(20 * time.Millisecond)
		term := awaitTerm(t, etcd.startKeeper(t))

		for range 300 {
			// At a random point between two renewals, etcd loses its leader for two election timeouts.
			elapse(etcd.ttl + rand.N(etcd.ttl))
			expiry := trustedUntil(term)
			etcd.failRequestsUntil(time.Now().Add(2*electionTimeout), rpctypes.ErrNoLeader)
			etcd.electLeader()

			// By the time that handlers would have to stop, trust has been extended.
			elapse(time.Until(expiry) - etcd.ttl/10)
			require.Greater(t, trustedUntil(term), expiry)
		}
	})
}

// The follower that grants the lease raises its TTL to 7 s. The leader would keep it for only the 2 s that were asked.
func TestGrant_HoldsOnNodesWithShorterElectionTimeout(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for elections.
	t.Parallel()

	cluster := etcdtest.StartCluster(t, 3, func(cfg *embed.Config) {
		if cfg.Name == "member2" {
			cfg.TickMs = 1000
			cfg.ElectionMs = 5000
		}
	})
	require.NotEqual(t, 2, cluster.Leader())

	var grants atomic.Int64
	countGrants := interceptCalls(func(_ context.Context, call unaryCall) error {
		if _, isGrant := call.request.(*pb.LeaseGrantRequest); isGrant {
			grants.Add(1)
		}

		return call.send()
	})
	client := etcdtest.NewClient(t, cluster.Endpoints()[2:], countGrants)

	for range 2 {
		keeper, err := NewKeeper(testContext(t), client, &Options{TTL: 2 * time.Second})
		require.NoError(t, err)

		// The leader keeps the lease for as long as the keeper trusts it.
		term := awaitTerm(t, keeper)
		renewed, err := client.KeepAliveOnce(testContext(t), term.ID())
		require.NoError(t, err)
		require.Greater(t, term.TTL(), 2*time.Second)
		require.Equal(t, term.TTL(), time.Duration(renewed.TTL)*time.Second)
		require.NoError(t, keeper.Close(testContext(t)))
	}

	require.EqualValues(t, 3, grants.Load(), "only the client's first lease needs a second grant")
}

func withRaftTiming(heartbeatMs, electionMs uint) etcdtest.Option {
	return func(cfg *embed.Config) {
		cfg.TickMs = heartbeatMs
		cfg.ElectionMs = electionMs
	}
}
