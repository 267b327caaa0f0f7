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
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/groups"
)

// traffic counts the transactions that members send, including retries.
type traffic struct {
	claims, checkpoints, others atomic.Int64 // a transaction counts only for the first kind that matches
}

// counts are the numbers of transactions, by kind.
type counts struct{ claims, checkpoints, others int64 }

func (c *traffic) read() counts {
	return counts{c.claims.Load(), c.checkpoints.Load(), c.others.Load()}
}

func (c counts) since(before counts) counts {
	return counts{c.claims - before.claims, c.checkpoints - before.checkpoints, c.others - before.others}
}

func (c counts) String() string {
	return fmt.Sprintf("%d transactions with claims, %d with checkpoints, %d others", c.claims, c.checkpoints, c.others)
}

// count makes a client count its transactions.
func (c *traffic) count(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if txn, is := req.(*pb.TxnRequest); is {
			switch {
			case puts(txn, "/ownership/"):
				c.claims.Add(1)
			case puts(txn, "/checkpoint/"):
				c.checkpoints.Add(1)
			default:
				c.others.Add(1)
			}
		}
		return call(ctx, method, req, reply, conn, options...)
	}))
}

// puts reports whether a transaction puts a record of the given kind.
func puts(txn *pb.TxnRequest, kind string) bool {
	return slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), func(op *pb.RequestOp) bool {
		return bytes.Contains(op.GetRequestPut().GetKey(), []byte(kind)) ||
			op.GetRequestTxn() != nil && puts(op.GetRequestTxn(), kind)
	})
}

// outsider writes to etcd continuously, like a client that is unrelated to the group.
type outsider struct {
	mu   sync.Mutex
	took []time.Duration
}

func (o *outsider) write(ctx context.Context, client *clientv3.Client) {
	for ctx.Err() == nil {
		began := time.Now()
		if _, err := client.Put(ctx, "/outsider", "x"); err != nil {
			return
		}
		o.mu.Lock()
		o.took = append(o.took, time.Since(began))
		o.mu.Unlock()
		<-time.After(2 * time.Millisecond)
	}
}

// p99 returns the 99th percentile of the write latency since the last call.
func (o *outsider) p99() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	slices.Sort(o.took)
	p99 := o.took[len(o.took)*99/100]
	o.took = nil
	return p99
}

// All handlers or members fail at the same time, for a while. Other clients can still use etcd, and ten seconds after
// the failure the members send almost nothing. "make soak" runs it at full size, and also checks etcd's latency.
func TestFailure_DoesNotOverloadEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	testkit.SkipUnderRace(t)         // The race detector makes etcd too slow for its time limits.
	full := testkit.IsSoak()
	for _, test := range []struct {
		name       string
		members    int
		partitions int
		handlers   bool // the handlers fail, independently of etcd
		goWrong    func(g *failingGroup) (over func())
	}{
		{"all handlers fail", 4, 1500, true, func(g *failingGroup) func() {
			g.down.Store(true)
			return func() { g.down.Store(false) }
		}},
		{"half of the handlers fail after some progress", 40, 1500, true, func(g *failingGroup) func() {
			g.flap.Store(true)
			return func() { g.flap.Store(false) }
		}},
		{"all members restart", 40, 1500, false, func(g *failingGroup) func() {
			for _, m := range g.members {
				m.end()
			}
			for _, m := range g.members {
				m.leave()
				require.NoError(g.t, m.err)
			}
			return g.startAll
		}},
		{"etcd is 50 times slower", 10, 1500, false, func(g *failingGroup) func() {
			g.proxy.Delay(25 * time.Millisecond) // each way
			return func() { g.proxy.Delay(0) }
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			lasts := 10 * time.Second
			restartFirst := defaultTiming().restartFirst
			few := int64(30 * test.members)
			if full {
				lasts = 30 * time.Second
			} else {
				t.Parallel()
				restartFirst /= 4 // so that handlers restart several times within the test's time
				test.partitions /= 5
				test.members = min(test.members, 8)
				few = int64(40 * test.members) // Handlers restart four times as often, for a third of the time.
			}

			g := newFailingGroup(t, test.members, test.partitions, restartFirst)
			g.awaitBalanced(g.number)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var others outsider
			go others.write(ctx, g.client)
			<-time.After(lasts / 2)
			atRest := others.p99()
			before := g.sent.read()
			over := test.goWrong(g)
			<-time.After(lasts)
			during, sent := others.p99(), g.sent.read().since(before)
			over()
			const settleTime = 10 * time.Second
			<-time.After(settleTime)
			before = g.sent.read()
			<-time.After(settleTime)
			after := g.sent.read().since(before)
			t.Logf("%d partitions, %d members; %v of failures: %v; from %v to %v after them: %v", test.partitions, test.members,
				lasts, sent, settleTime, 2*settleTime, after)
			t.Logf("99th percentile of other clients' writes: %v before the failures, %v during them (%.1f times, limit 2.0)",
				atRest, during, float64(during)/float64(atRest))
			require.Less(t, sent.claims, few, "handlers that fail together restart together")
			require.Less(t, sent.others, few, "each member sends only a few transactions of each kind")
			require.Less(t, after.others, int64(100))
			if full && test.handlers {
				require.Less(t, during, 2*atRest)
			}
			g.await("all partitions are owned", func(s *groups.Snapshot) bool { return len(s.Ownerships) == test.partitions })
		})
	}
}

// Handlers end one after the other, again and again. The member still claims at most four times a second.
func TestRestart_SharesClaims(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"error", "conflict"} {
		t.Run(cause, func(t *testing.T) {
			simulate(t, 100, func(t *testing.T, f *fleet) {
				f.ttl = longTTL

				var sent traffic
				var runs atomic.Int64
				f.makeWith(f.connect(sent.count), "a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
					runs.Add(1)
					n, _ := strconv.Atoi(p.ID())
					<-time.After(time.Second + time.Duration(n)*10*time.Millisecond)

					if cause == "error" {
						return errBroken
					}

					_, err := f.client.Put(ctx, f.key("checkpoint", p.ID()), `{"sequence_number":1}`)
					return errors.Join(err, p.Checkpoint(tenure.At(2)))
				}, withoutLog).run()

				<-time.After(30 * time.Second)
				require.GreaterOrEqual(t, runs.Load(), int64(400))
				require.LessOrEqual(t, sent.claims.Load(), int64(4*30))
			})
		})
	}
}

// A healthy service accepts only ten concurrent handshakes. If all handlers that it has rejected always restarted at
// the same instant, only ten would get through in each round, and the last ones after 14 minutes.
func TestRestart_SpreadsCompetingHandlers(t *testing.T) {
	const partitions = 200

	simulate(t, partitions, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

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

func withoutLog(o *Options) { o.Logger = zap.NewNop() }

// failingGroup is a group whose handlers can be made to fail.
type failingGroup struct {
	*fleet

	number       int
	restartFirst time.Duration
	sent         traffic
	proxy        *faultproxy.Proxy // between the members and etcd
	down, flap   atomic.Bool       // all handlers fail together; every other one after a checkpoint
}

func newFailingGroup(t *testing.T, members, partitions int, restartFirst time.Duration) *failingGroup {
	t.Helper()
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	g := &failingGroup{fleet: newFleet(t, etcd.Endpoints(), partitions), number: members, restartFirst: restartFirst}
	g.proxy = faultproxy.New(t, strings.TrimPrefix(etcd.Endpoints()[0], "http://"))
	g.ttl = longTTL
	g.startAll()
	return g
}

// startAll starts all members of the group.
func (g *failingGroup) startAll() {
	g.t.Helper()
	g.members = nil
	for i := range g.number {
		client := etcdtest.NewClient(g.t, []string{"http://" + g.proxy.Addr()}, g.sent.count)
		m := g.makeWith(client, memberName(i), Fixed(g.ids...), g.handle)
		m.timing.restartFirst = g.restartFirst
		m.run()
	}
}

var errDown = errors.New("the database is down")

// handle handles an event at intervals.
func (g *failingGroup) handle(ctx context.Context, p *Partition) error {
	next := p.Position().SequenceNumber() + 1
	flaps := p.ID()[len(p.ID())-1]%2 == 0
	for !g.down.Load() {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(100 * time.Millisecond):
		}
		if flaps && g.flap.Load() {
			if err := p.Checkpoint(tenure.At(next)); err != nil {
				return err
			}
			return errBroken
		}
	}
	return errDown
}
