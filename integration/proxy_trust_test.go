//go:build integration

package integration_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/lease"
)

// etcd's gRPC proxy responds to renewals itself, so its response does not prove that etcd has renewed the lease. In
// each of these tests, leases expire behind the proxy, and trust must have ended before that (G2).

// If etcd does not respond to a renewal for a few seconds, the proxy responds with the remaining time of the lease. A
// keeper must not take that for a renewal.
func TestProxy_UnresponsiveEtcdNode(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartCluster(t, 3, etcdtest.Defaults)
	proxy, renewals := startSplitProxy(t, etcd)

	// The etcd node that receives the renewals stops responding. The other one still grants leases, which then expire.
	renewals.Silence()
	keepers := checkTrust(t, etcd.Client(t), proxy.Address, 20*time.Second, 4)
	keepers.requireTrustEndsBeforeLeases()

	// The node responds again, and the keepers recover.
	renewals.Heal(faultproxy.DropHeld)
	keepers.awaitFreshLeases()
}

// The proxy mistakes etcd's late response to one renewal for the response to a later one. A keeper that counted the TTL
// from its later renewal would trust the lease after it has expired.
func TestProxy_LateRenewalResponse(t *testing.T) {
	t.Parallel()

	const ttl = 20 * time.Second
	etcd := etcdtest.StartCluster(t, 3, etcdtest.Defaults)
	proxy, renewals := startSplitProxy(t, etcd)
	keepers := checkTrust(t, etcd.Client(t), proxy.Address, ttl, 1)
	keepers.awaitFreshLeases()

	// The keeper renews after a third of the TTL. etcd gets that renewal, but the network holds the response.
	renewals.CutToClient()
	testkit.Sleep(t, ttl*2/5)

	// Later renewals do not reach etcd.
	renewals.CutToServer()
	testkit.Sleep(t, ttl*2/5)

	// The old response reaches the proxy, and promises a full TTL.
	renewals.HealToClient()
	keepers.requireTrustEndsBeforeLeases()
}

// A paused proxy keeps its connections open, so no error tells the keepers that their renewals are lost.
func TestProxy_PausedUntilLeasesExpire(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.Start(t, etcdtest.Defaults)
	proxy := startProxy(t, etcd.Node(0).Address())
	keepers := checkTrust(t, etcd.Client(t), proxy.Address, proxyTTL, 8)
	keepers.awaitFreshLeases()

	// The proxy is paused for longer than the TTL.
	require.NoError(t, proxy.Signal(syscall.SIGSTOP))
	keepers.requireTrustEndsBeforeLeases()

	// It resumes, and the keepers get new leases.
	require.NoError(t, proxy.Signal(syscall.SIGCONT))
	keepers.awaitFreshLeases()
}

// startSplitProxy starts a gRPC proxy that sends renewals to one etcd node, and all other requests to either of two.
// renewals is its link to the first node.
func startSplitProxy(t *testing.T, etcd *etcdtest.Cluster) (proxy *serverProcess, renewals *faultproxy.Proxy) {
	t.Helper()

	// At first, the proxy can reach only one node.
	renewals = faultproxy.New(t, etcd.Node(0).Address())
	other := faultproxy.New(t, etcd.Node(1).Address())
	other.Cut()
	proxy = startProxy(t, renewals.Addr()+","+other.Addr())

	// A renewal makes it open a keepalive stream to that node, which it then uses for all leases.
	client := etcdtest.NewClient(t, []string{proxy.Address})
	granted, err := client.Grant(t.Context(), 60)
	require.NoError(t, err)
	_, err = client.KeepAliveOnce(t.Context(), granted.ID)
	require.NoError(t, err)

	// The second node becomes reachable, and begins to serve other requests.
	other.Heal(faultproxy.DropHeld)
	require.Eventually(t, func() bool {
		got, err := client.Get(t.Context(), "key")
		return err == nil && got.Header.MemberId == uint64(etcd.Node(1).Server().Server.MemberID())
	}, awaitTimeout, 10*time.Millisecond)

	return proxy, renewals
}

// trustChecker runs keepers, and fails the test if etcd deletes a lease that is still trusted. To notice that, it puts
// a key on each lease, and watches the keys.
type trustChecker struct {
	t       *testing.T
	direct  *clientv3.Client // bypasses the proxy
	keepers []*lease.Keeper
	deleted atomic.Int64 // leases

	mu    sync.Mutex
	terms map[string]*lease.Term // by key
}

const trustCheckPrefix = "/witnessed/"

// checkTrust starts keepers that reach etcd through an endpoint, and watches their leases with a direct client.
func checkTrust(t *testing.T, direct *clientv3.Client, endpoint string, ttl time.Duration, keepers int) *trustChecker {
	t.Helper()

	c := &trustChecker{t: t, direct: direct, terms: make(map[string]*lease.Term)}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		running.Wait()
		for _, keeper := range c.keepers {
			_ = keeper.Close(ctx) // fails if the endpoint does
		}
	})

	changes := direct.Watch(ctx, trustCheckPrefix, clientv3.WithPrefix())
	running.Go(func() { c.checkDeletions(changes) })

	client := etcdtest.NewClient(t, []string{endpoint})
	for range keepers {
		keeper, err := lease.NewKeeper(ctx, client, &lease.Options{TTL: ttl})
		require.NoError(t, err)

		c.keepers = append(c.keepers, keeper)
		running.Go(func() { c.putKeyOnEachLease(ctx, keeper) })
	}

	return c
}

// requireTrustEndsBeforeLeases waits until etcd has deleted as many leases as there are keepers. checkDeletions fails
// the test if one of them was still trusted.
func (c *trustChecker) requireTrustEndsBeforeLeases() {
	c.t.Helper()
	c.await("leases expire", func() bool { return c.deleted.Load() >= int64(len(c.keepers)) })
}

// awaitFreshLeases waits until each keeper has a lease that was just granted or renewed.
func (c *trustChecker) awaitFreshLeases() {
	c.t.Helper()

	for _, keeper := range c.keepers {
		began := time.Now()
		c.await("a lease is granted or renewed", func() bool {
			term, err := keeper.Term(c.t.Context())

			// Trust ends a tenth of the TTL early, and etcd returns TTLs in whole seconds.
			return err == nil && trustedUntil(term).After(began.Add(term.TTL()-term.TTL()/10-time.Second))
		})
	}
}

// await waits until a condition is true.
func (c *trustChecker) await(what string, condition func() bool) {
	c.t.Helper()
	require.Eventually(c.t, condition, awaitTimeout, 10*time.Millisecond, what)
}

// checkDeletions fails the test for each key that etcd deletes while its lease is trusted.
func (c *trustChecker) checkDeletions(changes clientv3.WatchChan) {
	for response := range changes {
		for _, change := range response.Events {
			if change.Type != clientv3.EventTypeDelete {
				continue
			}

			c.mu.Lock()
			term := c.terms[string(change.Kv.Key)]
			c.mu.Unlock()

			if term.Err() == nil {
				c.t.Errorf("etcd deleted %s, but its lease is trusted for another %v", change.Kv.Key, term.Remaining())
			}
			c.deleted.Add(1)
		}
	}
}

// putKeyOnEachLease follows a keeper from one lease to the next, until ctx is canceled.
func (c *trustChecker) putKeyOnEachLease(ctx context.Context, keeper *lease.Keeper) {
	for {
		term, err := keeper.Term(ctx)
		if err != nil {
			return
		}

		key := fmt.Sprintf("%s%x", trustCheckPrefix, int64(term.ID()))
		c.mu.Lock()
		c.terms[key] = term
		c.mu.Unlock()
		_, _ = c.direct.Put(ctx, key, "", clientv3.WithLease(term.ID())) // fails if the lease is gone

		select {
		case <-term.Done():
		case <-ctx.Done():
			return
		}
	}
}

// trustedUntil returns the time at which a term's trust expires, unless a renewal extends it.
func trustedUntil(term *lease.Term) time.Time { return time.Now().Add(term.Remaining()) }
