package lease

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

const (
	defaultTrials = 20
	shortTrials   = 2

	// trialsAtOnce keeps the machine idle enough for its timestamps to mean something. With the race detector, a
	// busy machine cannot renew as many leases.
	trialsAtOnce, trialsAtOnceUnderRace = 100, 25

	trialPatience = 2 * time.Minute
)

func trials(t *testing.T) int {
	t.Helper()
	if testing.Short() {
		return shortTrials
	}
	return testkit.SoakTrials(t, defaultTrials)
}

// testSeed returns and prints the seed of a randomized test. TENURE_SEED overrides it.
func testSeed(t *testing.T) uint64 {
	t.Helper()
	seed := uint64(time.Now().UnixNano())
	if given := os.Getenv("TENURE_SEED"); given != "" {
		var err error
		seed, err = strconv.ParseUint(given, 10, 64)
		require.NoError(t, err)
	}
	t.Logf("TENURE_SEED=%d", seed)
	return seed
}

// watched is a key that a trial watches, on a lease of the keeper or of the client library's session.
type watched struct {
	key  string
	put  int64 // revision
	done <-chan struct{}
}

// watch puts a key on the lease that next returns. When a hundred trials start together, a two-second lease may be lost
// before the key is attached. The key then goes on the next lease.
func watch(
	ctx context.Context, direct *clientv3.Client, key string, next func() (clientv3.LeaseID, <-chan struct{}, error),
) (*watched, error) {
	for {
		id, done, err := next()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", key, err)
		}
		put, err := direct.Put(ctx, key, "", clientv3.WithLease(id))
		switch {
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			<-done // or next would return it again
		case err != nil:
			return nil, fmt.Errorf("%s: put: %w", key, err)
		default:
			return &watched{key: key, put: put.Header.Revision, done: done}, nil
		}
	}
}

// watchTerm puts a key on k's term, and makes k leave the lease to expire when the term is lost.
func watchTerm(ctx context.Context, direct *clientv3.Client, key string, k *Keeper) (*watched, error) {
	w, err := watch(ctx, direct, key, func() (clientv3.LeaseID, <-chan struct{}, error) {
		term, err := k.Term(ctx)
		if err != nil {
			return 0, nil, err
		}
		return term.ID(), term.Done(), nil
	})
	if err != nil {
		return nil, err
	}
	err = k.Attach(keepOldLease)
	return w, err
}

// lead returns how long before the key's deletion the lease's owner detected the loss. The caller injects the network
// faults.
func (w *watched) lead(ctx context.Context, direct *clientv3.Client) (time.Duration, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events := direct.Watch(ctx, w.key, clientv3.WithRev(w.put+1))
	var known, gone time.Time
	done := w.done
	for known.IsZero() || gone.IsZero() {
		select {
		case <-done:
			known, done = time.Now(), nil
		case event := <-events:
			if event.Err() != nil || len(event.Events) == 0 {
				return 0, fmt.Errorf("%s: watch: %w", w.key, event.Err())
			}
			gone, events = time.Now(), nil
		case <-ctx.Done():
			return 0, fmt.Errorf("%s: known %v, gone %v: %w", w.key, known, gone, ctx.Err())
		}
	}
	return gone.Sub(known), nil
}

// stallMeter measures how late this process's timers fire for lack of CPU. A delay of that size is not the keeper's
// fault.
func stallMeter(ctx context.Context) (worst func() time.Duration) {
	const tick = 5 * time.Millisecond
	measured := make(chan time.Duration, 1)
	go func() {
		var worst time.Duration
		for ctx.Err() == nil {
			start := time.Now()
			pause(ctx, tick)
			worst = max(worst, time.Since(start)-tick)
		}
		measured <- worst
	}()
	return func() time.Duration { return <-measured }
}

// keepOldLease is a dependent that never finishes reclaiming, so that the keeper leaves a lost lease to expire.
var keepOldLease = &fakeDependent{reclaim: func(ctx context.Context, _ *Term, _ error) error {
	<-ctx.Done()
	return ctx.Err()
}}

// leads collects trials' results.
type leads struct {
	mu       sync.Mutex
	n, late  int
	smallest time.Duration
}

// requireEarly fails if one of n was late by more than the machine stalled.
func (l *leads) requireEarly(t *testing.T, n int, stalled time.Duration) {
	t.Helper()
	require.Equal(t, n, l.n)
	require.Positive(t, l.smallest+stalled)
}

func (l *leads) add(lead time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.n == 0 || lead < l.smallest {
		l.smallest = lead
	}
	l.n++
	if lead < 0 {
		l.late++
	}
}

func (l *leads) String() string {
	return fmt.Sprintf("smallest lead %v, late %d of %d", l.smallest.Round(time.Millisecond), l.late, l.n)
}

// fault is what a network does to one trial until its lease is lost for good. ended ends when the term has.
type fault func(ended context.Context, random *rand.Rand, p *faultproxy.Proxy, ttl time.Duration)

func pause(ended context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ended.Done():
	}
}

func part(random *rand.Rand, ttl time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(ttl)))
}

var faults = map[string]fault{
	"silent": func(_ context.Context, _ *rand.Rand, p *faultproxy.Proxy, _ time.Duration) {
		p.Silence()
	},
	"slow": func(ended context.Context, random *rand.Rand, p *faultproxy.Proxy, ttl time.Duration) {
		p.Delay(500 * time.Millisecond)
		pause(ended, part(random, ttl))
		p.Silence()
	},
	"reset": func(ended context.Context, random *rand.Rand, p *faultproxy.Proxy, ttl time.Duration) {
		for range 5 {
			p.Reset()
			pause(ended, part(random, ttl/5))
		}
		p.Cut()
	},
	"one way": func(_ context.Context, random *rand.Rand, p *faultproxy.Proxy, _ time.Duration) {
		if random.IntN(2) == 0 {
			p.CutToServer()
		} else {
			p.CutToClient()
		}
	},
	"comes back late": func(ended context.Context, random *rand.Rand, p *faultproxy.Proxy, ttl time.Duration) {
		for range 2 {
			p.Silence()
			pause(ended, ttl/4+part(random, ttl))
			p.Heal(faultproxy.DeliverHeld)
			pause(ended, part(random, ttl/4))
		}
		p.Silence()
	},
}

// TestDone_ClosesBeforeKeyIsDeleted injects every kind of network fault between a keeper and etcd, while a second
// client with a healthy network watches a key on the keeper's lease. The client library's session gets the same faults
// for comparison.
func TestDone_ClosesBeforeKeyIsDeleted(t *testing.T) {
	seed := testSeed(t)
	cluster := etcdtest.Start(t, etcdtest.Defaults, func(cfg *embed.Config) { cfg.UnsafeNoFsync = true })
	direct := cluster.Client(t)
	n := trials(t)
	results := map[string]*[2]leads{}
	for name := range faults {
		results[name] = &[2]leads{}
	}
	metering, stop := context.WithCancel(t.Context())
	defer stop()
	worst := stallMeter(metering)
	var group errgroup.Group
	group.SetLimit(trialsAtOnce)
	if testkit.UnderRace {
		group.SetLimit(trialsAtOnceUnderRace)
	}
	stream := uint64(0)
	for trial := range n {
		for name, fault := range faults {
			stream++ // map order is random, so the assignment of seeds to networks may vary
			random := rand.New(rand.NewPCG(seed, stream))
			result := results[name]
			ttl := time.Duration(2+trial%4) * time.Second
			key := fmt.Sprintf("trial/%s/%d", name, trial)
			group.Go(func() error {
				err := runTrial(t, cluster.Node(0).Address(), direct, key, ttl, random, fault, result)
				if err != nil {
					return fmt.Errorf("%s: %w", key, err)
				}
				return nil
			})
		}
	}
	require.NoError(t, group.Wait())
	stop()
	stalled := worst()
	t.Logf("timers were up to %v late", stalled)
	for name, result := range results {
		t.Logf("%-16s keeper: %v; concurrency.Session: %v", name, &result[0], &result[1])
	}
	for _, result := range results {
		result[0].requireEarly(t, n, stalled)
	}
}

func runTrial(
	t *testing.T, target string, direct *clientv3.Client, key string, ttl time.Duration, random *rand.Rand,
	fault fault, results *[2]leads,
) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), trialPatience)
	defer cancel()
	p := faultproxy.New(t, target)
	defer p.Close()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{p.Addr()}, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	k, err := NewKeeper(ctx, client, &Options{TTL: ttl})
	if err != nil {
		return err
	}
	defer func() {
		p.Heal(faultproxy.DropHeld)
		_ = k.Close(ctx) // revocation is not under test
	}()
	onKeeper, err := watchTerm(ctx, direct, key+"/keeper", k)
	if err != nil {
		return err
	}
	onSession, err := watch(ctx, direct, key+"/session", func() (clientv3.LeaseID, <-chan struct{}, error) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl/time.Second)))
		if err != nil {
			return 0, nil, err
		}
		return session.Lease(), session.Done(), nil // closing the client ends the session
	})
	if err != nil {
		return err
	}

	ended, end := context.WithCancel(ctx)
	defer end()
	var group errgroup.Group
	group.Go(func() error {
		defer end()
		lead, err := onKeeper.lead(ctx, direct)
		if err == nil {
			results[0].add(lead)
		}
		return err
	})
	group.Go(func() error {
		lead, err := onSession.lead(ctx, direct)
		if err == nil {
			results[1].add(lead)
		}
		return err
	})
	group.Go(func() error {
		pause(ctx, part(random, ttl)) // somewhere between two renewals
		fault(ended, random, p, ttl)
		return nil
	})
	return group.Wait()
}
