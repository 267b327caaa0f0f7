//go:build unix

package lease

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// TestTrust_EndsBeforeKeyExpiresWithPausedLeader shows why renewals need the confirming read. A leader that was
// paused and resumed answers renewals before it learns of its successor, which expires the lease anyway. The keepers
// talk only to that leader. Soon after it has resumed and answered, the network goes silent, so that nothing corrects
// them. Some pauses are shorter than the trust window, so that the paused leader's response would extend it; others are
// longer than the TTL.
func TestTrust_EndsBeforeKeyExpiresWithPausedLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("pauses etcd processes for ten seconds")
	}
	seed := testSeed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	etcd := etcdtest.StartProcesses(t, 3, etcdtest.Defaults, func(cfg *embed.Config) { cfg.ElectionMs = 500 })
	metering, stop := context.WithCancel(t.Context())
	defer stop()
	worst := stallMeter(metering)
	var result leads
	core, logs := observer.New(zapcore.WarnLevel)
	rounds, each := max(2, trials(t)/10), 40
	for round := range rounds {
		paused := etcd.Leader()
		var others []string
		for i, endpoint := range etcd.Endpoints() {
			if i != paused {
				others = append(others, endpoint)
			}
		}
		direct := etcdtest.NewClient(t, others)
		leader, err := url.Parse(etcd.Endpoints()[paused])
		require.NoError(t, err)
		ttl, pausedFor := 5*time.Second, 3700*time.Millisecond
		if round%2 == 1 {
			ttl, pausedFor = 3*time.Second, 6*time.Second
		}
		resumed := make(chan struct{})
		var group errgroup.Group
		var preparing sync.WaitGroup
		preparing.Add(each)
		for i := range each {
			silence := time.Duration(random.IntN(300)) * time.Millisecond
			group.Go(func() error {
				key := fmt.Sprintf("trial/%d/%d", round, i)
				prepared := sync.OnceFunc(preparing.Done)
				defer prepared()
				lead, err := pausedLeaderTrial(t, direct, leader.Host, key, ttl, zap.New(core), prepared, resumed, silence)
				if err == nil {
					result.add(lead)
				}
				return err
			})
		}
		preparing.Wait()
		pause(t.Context(), ttl/2+part(random, ttl/renewDivisor)) // all have been renewed
		etcd.Pause(paused)
		pause(t.Context(), pausedFor)
		etcd.Resume(paused)
		close(resumed)
		require.NoError(t, group.Wait())
	}
	stop()
	stalled := worst()
	t.Logf("timers were up to %v late", stalled)
	t.Logf("paused leader: %v", &result)
	t.Logf("%d renewals were refused because the leader had changed", logs.FilterMessage("lease renewal failed").
		Filter(func(entry observer.LoggedEntry) bool {
			err, _ := entry.ContextMap()["error"].(string)
			return err == errLeaderMoved.Error()
		}).Len())
	result.requireEarly(t, rounds*each, stalled)
}

func pausedLeaderTrial(
	t *testing.T, direct *clientv3.Client, leader, key string, ttl time.Duration, log *zap.Logger,
	prepared func(), resumed <-chan struct{}, silence time.Duration,
) (time.Duration, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), trialPatience)
	defer cancel()
	p := faultproxy.New(t, leader)
	defer p.Close()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{p.Addr()}, Logger: zap.NewNop()})
	if err != nil {
		return 0, err
	}
	defer func() { _ = client.Close() }()
	k, err := NewKeeper(ctx, client, &Options{TTL: ttl, Logger: log})
	if err != nil {
		return 0, err
	}
	defer func() {
		p.Heal(faultproxy.DropHeld)
		_ = k.Close(ctx) // revocation is not under test
	}()
	w, err := watchTerm(ctx, direct, key, k)
	if err != nil {
		return 0, err
	}
	prepared()
	var group errgroup.Group
	group.Go(func() error {
		<-resumed
		pause(ctx, silence)
		p.Silence()
		return nil
	})
	lead, err := w.lead(ctx, direct)
	_ = group.Wait()
	return lead, err
}

func TestTerm_SurvivesLeaderChange(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.StartCluster(t, 3)
	client := cluster.Client(t)
	k := startKeeper(t, client, 10*time.Second)
	term := requireTerm(t, k)
	putKey(t, client, term, "key")
	for range 2 {
		leader := cluster.Leader()
		cluster.Node(leader).Stop()
		requireRenewed(t, term)
		requireKey(t, client, true)
		cluster.Node(leader).Restart()
	}
}
