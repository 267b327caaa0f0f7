package balancer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/groups"
)

// All handlers or members fail at the same time, for a while. The load on etcd depends on the number of members, not on
// that of partitions, and ten seconds after the failure the members send almost nothing. "make soak" runs it at full
// size, and also checks the latency that other clients of etcd see.
//
//nolint:tparallel // Its load would make the short leases of other tests expire.
func TestFailure_DoesNotOverloadEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	testkit.SkipUnderRace(t)         // The race detector makes etcd too slow for its time limits.

	t.Run("all handlers fail", func(t *testing.T) {
		g := newFailingGroup(t, 4)

		load := g.measureDuring(g.db.goDown)
		g.db.comeBack()

		g.requireFewTransactions(load)
		g.requireLowLatencyInSoak(load)
		g.requireRecovery()
	})

	t.Run("half of the handlers fail after some progress", func(t *testing.T) {
		g := newFailingGroup(t, 40)

		load := g.measureDuring(func() { g.isFlapping.Store(true) })
		g.isFlapping.Store(false)

		g.requireFewTransactions(load)
		g.requireLowLatencyInSoak(load)
		g.requireRecovery()
	})

	t.Run("all members restart", func(t *testing.T) {
		g := newFailingGroup(t, 40)

		load := g.measureDuring(g.stopAll)
		g.startAll()

		g.requireFewTransactions(load)
		g.requireRecovery()
	})

	t.Run("etcd is 50 times slower", func(t *testing.T) {
		g := newFailingGroup(t, 10)

		load := g.measureDuring(func() { g.proxy.Delay(25 * time.Millisecond) })
		g.proxy.Delay(0)

		g.requireFewTransactions(load)
		g.requireRecovery()
	})
}

// Each restart is a claim. Handlers that fail at different times share batches, so the member claims at most four times
// a second.
func TestRestart_SharesClaimsAfterErrors(t *testing.T) {
	simulate(t, 100, func(t *testing.T, f *fleet) {
		runs, sent := f.startStaggered(brokenHandler)

		<-time.After(30 * time.Second)
		require.GreaterOrEqual(t, runs.Load(), int64(400))
		require.LessOrEqual(t, sent.claims.Load(), int64(4*30))
	})
}

// A conflict is no failure, so a handler that has run for a second restarts after the shortest delay. Those claims
// share batches too.
func TestRestart_SharesClaimsAfterConflicts(t *testing.T) {
	simulate(t, 100, func(t *testing.T, f *fleet) {
		// Another client writes each checkpoint just before the handler does.
		runs, sent := f.startStaggered(func(ctx context.Context, p *Partition) error {
			_, err := f.client.Put(ctx, f.key("checkpoint", p.ID()), `{"sequence_number":1}`)
			return errors.Join(err, p.Checkpoint(tenure.At(2)))
		})

		<-time.After(30 * time.Second)
		require.GreaterOrEqual(t, runs.Load(), int64(400))
		require.LessOrEqual(t, sent.claims.Load(), int64(4*30))
	})
}

// Restart delays have jitter. If all handlers that a busy service has rejected always restarted at the same instant,
// only ten would get through in each round, and the last ones after 14 minutes.
func TestRestart_SpreadsCompetingHandlers(t *testing.T) {
	const partitions = 200

	simulate(t, partitions, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		// Each handler connects to a healthy service, which accepts only ten concurrent handshakes of 50 ms.
		handshakes := make(chan struct{}, 10)
		var connected atomic.Int64
		f.start("a", func(ctx context.Context, p *Partition) error {
			select {
			case handshakes <- struct{}{}:
			default:
				return errBroken
			}

			<-time.After(50 * time.Millisecond)
			<-handshakes

			connected.Add(1)
			return idleHandler(ctx, p)
		}, withoutLog)

		<-time.After(3 * time.Minute)
		require.EqualValues(t, partitions, connected.Load())
	})
}

// startStaggered starts a member whose runs call end after a second, and 10 ms later for each further partition. It
// returns the number of runs, and the member's transactions.
func (f *fleet) startStaggered(end Handler) (*atomic.Int64, *traffic) {
	f.t.Helper()
	f.ttl = longTTL
	runs := new(atomic.Int64)
	sent := new(traffic)

	f.makeWith(f.connect(sent.count), "a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
		runs.Add(1)
		n, _ := strconv.Atoi(p.ID())
		<-time.After(time.Second + time.Duration(n)*10*time.Millisecond)

		return end(ctx, p)
	}, withoutLog).run()

	return runs, sent
}

// loadScale is the size of a scenario of TestFailure_DoesNotOverloadEtcd.
type loadScale struct {
	members, partitions int
	failureLasts        time.Duration
	restartFirst        time.Duration

	// maxPerMember bounds the claims, and separately the other transactions, of each member during the failure.
	maxPerMember int
}

// scaleFor returns the full size in a soak test, and otherwise a smaller one.
func scaleFor(members int) loadScale {
	restartFirst := defaultTiming().restartFirst
	if testkit.IsSoak() {
		return loadScale{
			members: members, partitions: 1500, failureLasts: 30 * time.Second, restartFirst: restartFirst, maxPerMember: 30,
		}
	}

	// Handlers restart four times as often, so that they still do so several times in a third of the time.
	return loadScale{
		members: min(members, 8), partitions: 300, failureLasts: 10 * time.Second, restartFirst: restartFirst / 4,
		maxPerMember: 40,
	}
}

// failingGroup is a group with its own etcd process, whose handlers, members and network can be made to fail.
type failingGroup struct {
	*fleet

	scale      loadScale
	sent       traffic
	outsider   *outsider
	proxy      *faultproxy.Proxy // between the members and etcd; its delay applies each way
	db         database          // all handlers fail while it is down
	isFlapping atomic.Bool       // every other handler fails after a checkpoint
}

// newFailingGroup returns a balanced group that has the given number of members at full size.
func newFailingGroup(t *testing.T, members int) *failingGroup {
	t.Helper()

	// A soak test measures latency, so its scenarios run one at a time.
	if !testkit.IsSoak() {
		t.Parallel()
	}

	scale := scaleFor(members)
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	g := &failingGroup{fleet: newFleet(t, etcd.Endpoints(), scale.partitions), scale: scale}
	g.proxy = faultproxy.New(t, strings.TrimPrefix(etcd.Endpoints()[0], "http://"))
	g.ttl = longTTL

	g.startAll()
	g.awaitBalanced(scale.members)
	g.outsider = startOutsider(t, g.client)

	return g
}

func (g *failingGroup) startAll() {
	g.t.Helper()
	g.members = nil
	for i := range g.scale.members {
		client := etcdtest.NewClient(g.t, []string{"http://" + g.proxy.Addr()}, g.sent.count)
		m := g.makeWith(client, memberName(i), Fixed(g.ids...), g.handle)
		m.timing.restartFirst = g.scale.restartFirst
		m.run()
	}
}

// stopAll makes all members leave concurrently.
func (g *failingGroup) stopAll() {
	g.t.Helper()
	for _, m := range g.members {
		m.end()
	}

	for _, m := range g.members {
		m.leave()
		require.NoError(g.t, m.err)
	}
}

// handle is the members' handler. It looks for a reason to fail every 100 ms.
func (g *failingGroup) handle(ctx context.Context, p *Partition) error {
	next := tenure.At(p.Position().SequenceNumber() + 1)
	isEven := p.ID()[len(p.ID())-1]%2 == 0

	for {
		if err := g.db.ping(ctx); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(100 * time.Millisecond):
		}

		if isEven && g.isFlapping.Load() {
			if err := p.Checkpoint(next); err != nil {
				return err
			}
			return errBroken
		}
	}
}

// failureLoad is what a failure has cost etcd.
type failureLoad struct {
	sent                 counts
	p99AtRest, p99During time.Duration // of the outsider's writes
}

// measureDuring observes etcd at rest, begins a failure, and observes etcd for as long as that is to last.
func (g *failingGroup) measureDuring(beginFailure func()) failureLoad {
	g.t.Helper()
	<-time.After(g.scale.failureLasts / 2)
	load := failureLoad{p99AtRest: g.outsider.p99()}

	before := g.sent.read()
	beginFailure()
	<-time.After(g.scale.failureLasts)
	load.p99During = g.outsider.p99()
	load.sent = g.sent.read().since(before)

	g.t.Logf("%d partitions, %d members; %v of failures: %v",
		g.scale.partitions, g.scale.members, g.scale.failureLasts, load.sent)
	g.t.Logf("99th percentile of other clients' writes: %v before the failures, %v during them (%.1f times, limit 2.0)",
		load.p99AtRest, load.p99During, float64(load.p99During)/float64(load.p99AtRest))

	return load
}

func (g *failingGroup) requireFewTransactions(load failureLoad) {
	g.t.Helper()
	few := int64(g.scale.maxPerMember * g.scale.members)
	require.Less(g.t, load.sent.claims, few, "handlers that fail together restart together")
	require.Less(g.t, load.sent.others, few, "each member sends only a few transactions of each kind")
}

// requireLowLatencyInSoak requires that the failure has less than doubled the outsider's latency. Outside a soak test,
// the scenarios share the machine, so the figure is only logged.
func (g *failingGroup) requireLowLatencyInSoak(load failureLoad) {
	g.t.Helper()
	if testkit.IsSoak() {
		require.Less(g.t, load.p99During, 2*load.p99AtRest)
	}
}

// requireRecovery requires that the members are almost silent from 10 to 20 s from now, and own all partitions.
func (g *failingGroup) requireRecovery() {
	g.t.Helper()
	const settleTime = 10 * time.Second
	<-time.After(settleTime)

	before := g.sent.read()
	<-time.After(settleTime)
	sent := g.sent.read().since(before)
	g.t.Logf("from %v to %v after the failures: %v", settleTime, 2*settleTime, sent)
	require.Less(g.t, sent.others, int64(100))

	g.await("all partitions are owned", func(s *groups.Snapshot) bool { return s.Ownerships.Len() == len(g.ids) })
}

// outsider writes to etcd continuously, like a client that is unrelated to the group.
type outsider struct {
	mu        sync.Mutex
	latencies []time.Duration
}

// startOutsider returns an outsider that writes until the test ends.
func startOutsider(t *testing.T, client *clientv3.Client) *outsider {
	t.Helper()
	o := new(outsider)

	var writer sync.WaitGroup
	writer.Go(func() { o.write(t.Context(), client) })
	t.Cleanup(writer.Wait)

	return o
}

func (o *outsider) write(ctx context.Context, client *clientv3.Client) {
	for ctx.Err() == nil {
		began := time.Now()
		if _, err := client.Put(ctx, "/outsider", "x"); err != nil {
			return
		}

		o.mu.Lock()
		o.latencies = append(o.latencies, time.Since(began))
		o.mu.Unlock()

		<-time.After(2 * time.Millisecond)
	}
}

// p99 returns the 99th percentile of the write latency since the last call.
func (o *outsider) p99() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()

	slices.Sort(o.latencies)
	p99 := o.latencies[len(o.latencies)*99/100]
	o.latencies = nil

	return p99
}

// traffic counts the transactions that members send, including retries.
type traffic struct {
	claims, checkpoints, others atomic.Int64 // a transaction counts only for the first kind that matches
}

// count makes a client count its transactions.
func (c *traffic) count(cfg *clientv3.Config) {
	beforeEachRequest(func(request any) error {
		txn, isTxn := request.(*pb.TxnRequest)
		switch {
		case !isTxn:
		case puts(txn, "/ownership/"):
			c.claims.Add(1)
		case puts(txn, "/checkpoint/"):
			c.checkpoints.Add(1)
		default:
			c.others.Add(1)
		}

		return nil
	})(cfg)
}

func (c *traffic) read() counts {
	return counts{c.claims.Load(), c.checkpoints.Load(), c.others.Load()}
}

// counts are the numbers of transactions, by kind.
type counts struct{ claims, checkpoints, others int64 }

func (c counts) since(before counts) counts {
	return counts{c.claims - before.claims, c.checkpoints - before.checkpoints, c.others - before.others}
}

func (c counts) String() string {
	return fmt.Sprintf("%d transactions with claims, %d with checkpoints, %d others", c.claims, c.checkpoints, c.others)
}

// puts reports whether a transaction puts a record of the given kind.
func puts(txn *pb.TxnRequest, kind string) bool {
	return slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), func(op *pb.RequestOp) bool {
		if nested := op.GetRequestTxn(); nested != nil {
			return puts(nested, kind)
		}

		return bytes.Contains(op.GetRequestPut().GetKey(), []byte(kind))
	})
}
