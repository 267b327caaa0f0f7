package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

func TestCheckpoint_SingleCallerUsesOneRequestEach(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	client := etcdtest.Start(t).Client(t, sent.OnClient)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	group := harness.Group(t)
	o := claimAll(t, s, group, "owner", []string{"0"})[0]
	for name, write := range map[string]func(int64) error{
		"of an owner": func(n int64) error { return o.Checkpoint(harness.Context(t), tenure.At(n)) },
		"with operations": func(n int64) error {
			return o.Checkpoint(harness.Context(t), tenure.At(n), clientv3.OpPut("/op", ""))
		},
		"of a tool": func(n int64) error { return s.SetCheckpoint(harness.Context(t), atOf(group, "1", n)) },
	} {
		sent.Reset()
		const writes = 20
		for i := range writes {
			require.NoError(t, write(int64(i)), name)
		}
		requests, _, peak := sent.Reset()
		if !sent.HasRepeated() { // The store repeats requests whose responses a busy machine delays.
			require.Equal(t, writes, requests, name)
		}
		require.Equal(t, 1, peak, name)
		requireAtRest(t, s)
	}
}

// TestCheckpoint_CoalescesQueuedWrites queues many writes of one partition behind one that gets no response.
func TestCheckpoint_CoalescesQueuedWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	o := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	d.server.Reset()
	before := len(d.server.IDs())
	d.cut()
	const writes = 60
	var returned sync.WaitGroup
	errs := make([]error, writes)
	for i := range writes {
		var ops []clientv3.Op
		if i == 30 {
			ops = append(ops, clientv3.OpPut("/op", ""))
		}
		returned.Go(func() { errs[i] = o.Checkpoint(harness.Context(t), tenure.At(int64(i)), ops...) })
		o.awaitSent(t, i)
	}
	d.road.Deliver()
	returned.Wait()
	require.NoError(t, errors.Join(errs...))
	_, puts, _ := d.server.Reset()
	require.Equal(t, 4, len(d.server.IDs())-before, "the first, those before the operations, those with them, those after")
	require.Equal(t, 5, puts, "one each, and the operation")
	numbers, _ := sequences(t, d.direct, d.Store, d.group)
	require.Equal(t, map[string]int64{"0": writes - 1}, numbers)
	requireAtRest(t, d.Store)
}

// TestCheckpoint_BatchesConcurrentWriters counts the requests of many concurrent callers. On a busy machine, a request
// may time out and be resent in parts. The test then starts over.
func TestCheckpoint_BatchesConcurrentWriters(t *testing.T) {
	t.Parallel()
	const tries = 5
	peak := 0
	for try, abandoned := 0, true; abandoned && try < tries; try++ {
		peak, abandoned = writeTogether(t)
	}
	require.LessOrEqual(t, peak, writesInFlight)
}

// writeTogether returns how many requests are in flight at a time, and whether one timed out.
func writeTogether(t *testing.T) (peak int, abandoned bool) {
	t.Helper()
	sent := network.NewTxnCounter()
	client := etcdtest.Start(t).Client(t, sent.OnClient)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	won := claimAll(t, s, harness.Group(t), "owner", harness.Partitions(200))
	sent.Reset()
	const rounds = 10
	var writing sync.WaitGroup
	for _, o := range won {
		writing.Go(func() {
			for i := range rounds {
				require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(int64(i))))
			}
		})
	}
	writing.Wait()
	requests, _, peak := sent.Reset()
	fmt.Printf("%s: %d writes in %d requests, %d at a time\n", t.Name(), rounds*len(won), requests, peak)
	require.Less(t, requests, rounds*len(won)/4)
	requireAtRest(t, s)
	return peak, sent.HasRepeated()
}

// TestCheckpoint_UsesFreeRequestSlots completes the only transaction in flight, with two partitions whose next
// writes each need their own request.
func TestCheckpoint_UsesFreeRequestSlots(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	client := etcdtest.Start(t).Client(t, sent.OnClient)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	won := claimAll(t, s, harness.Group(t), "owner", harness.Partitions(writesInFlight+2))
	single, several := make(chan struct{}), make(chan struct{})
	letSingles, letAll := sync.OnceFunc(func() { close(single) }), sync.OnceFunc(func() { close(several) })
	defer letAll()
	defer letSingles()
	sent.SetHooks(func(txn *pb.TxnRequest) {
		if len(txn.GetSuccess()) > 1 {
			<-several
		} else {
			<-single
		}
	}, func(*pb.TxnRequest) {})
	var writing sync.WaitGroup
	write := func(o *Claim, ops ...clientv3.Op) {
		writing.Go(func() { require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(1), ops...)) })
	}
	for i, o := range won[2:] {
		write(o)
		awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight == i+1 && len(p.ready) == 0 })
	}
	pair := won[:2]
	for i, o := range pair {
		write(o)
		awaitPipeline(t, s, func(p *pipeline) bool { return len(p.ready) == i+1 })
	}
	single <- struct{}{}
	awaitPipeline(t, s, func(p *pipeline) bool { return len(p.ready) == 0 })
	for _, o := range pair {
		write(o, clientv3.OpPut("/op", ""))
		o.awaitSent(t, 1)
	}
	letSingles()
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight == 1 })
	several <- struct{}{}
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight == 2 })
	letAll()
	writing.Wait()
	requireAtRest(t, s)
}

// TestClose_IdleStoreIgnoresCanceledContext closes idle stores with a canceled context.
func TestClose_IdleStoreIgnoresCanceledContext(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	ended, end := context.WithCancel(t.Context())
	end()
	for range 20 { // as half of them would fail
		s, err := NewWithKeeper(client, nil, nil)
		require.NoError(t, err)
		require.NoError(t, s.Close(ended))
	}
}

// TestCheckpoint_RandomFaults writes from many callers that cancel at random, over a network that drops responses and
// connections, while partitions are restarted and read elsewhere.
func TestCheckpoint_RandomFaults(t *testing.T) { //nolint:gocognit // One sequential scenario.
	t.Parallel()
	const (
		owned  = 12 // partitions; the owner of every second one restarts occasionally
		rounds = 25
		width  = 6 // callers of one partition at a time
	)
	random := harness.Random(t)
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	ordered := newOnePerKey()
	far := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, ordered.watch, network.FastReconnect)
	s := startStore(t, far, harness.StartKeeper(t, direct, time.Minute))
	won := claimAll(t, s, group, "owner", harness.Partitions(owned))
	started, err := direct.Get(harness.Context(t), "/now")
	require.NoError(t, err)

	stop := make(chan struct{})
	var faults sync.WaitGroup
	seed := random.Uint64()
	faults.Go(func() { network.Break(far, proxy, rand.New(rand.NewPCG(seed, 1)), stop) })

	// A write's sequence number is its round and its caller: rounds are in order, the callers of one are not.
	acknowledged := make([]int64, owned)
	var unknown, given, folded int
	var counts sync.Mutex
	var writing sync.WaitGroup
	for i, o := range won {
		seed, id := random.Uint64(), o.record.PartitionID
		writing.Go(func() {
			random := rand.New(rand.NewPCG(seed, 2))
			for round := range int64(rounds) {
				var callers sync.WaitGroup
				for caller := range int64(width) {
					limit := harness.Timeout
					if random.IntN(4) == 0 {
						limit = time.Duration(random.IntN(30)) * time.Millisecond
					}
					var ops []clientv3.Op
					sequence := round*width + caller
					if random.IntN(6) == 0 {
						ops = append(ops, clientv3.OpPut("/ops/"+id, strconv.FormatInt(sequence, 10)))
					}
					callers.Go(func() {
						ctx, cancel := context.WithTimeout(context.Background(), limit)
						defer cancel()
						err := o.Checkpoint(ctx, tenure.At(sequence), ops...)
						counts.Lock()
						defer counts.Unlock()
						switch {
						case err == nil:
							acknowledged[i] = max(acknowledged[i], round)
							folded++
						case errors.Is(err, tenure.ErrOutcomeUnknown):
							unknown++
							require.ErrorIs(t, err, context.DeadlineExceeded)
						default:
							given++
							require.ErrorIs(t, err, context.DeadlineExceeded)
						}
					})
				}
				callers.Wait()
				if i%2 == 1 && random.IntN(3) == 0 {
					o = claimAll(t, s, group, "owner", []string{id}, &ClaimOptions{Restart: true})[0]
				}
			}
		})
	}
	writing.Wait()
	close(stop)
	faults.Wait()
	proxy.Heal(faultproxy.DropHeld)
	s.stop(harness.Context(t)) // It waits for abandoned writes, and keeps the ownerships.
	fmt.Printf("%s: %d writes acknowledged, %d unknown, %d taken back, %d attempts\n",
		t.Name(), folded, unknown, given, ordered.attempts)
	require.Positive(t, unknown)
	ordered.violations = slices.DeleteFunc(ordered.violations, func(key string) bool {
		_, _, id, _ := s.session.Keys.Parse(key)
		return slices.Index(harness.Partitions(owned), id)%2 == 1 // After a restart, etcd may still answer the last run.
	})
	require.Empty(t, ordered.violations, "an ownership has one unresolved write at most")

	numbers, revisions := sequences(t, direct, s, group)
	last := map[string]int64{}
	for i, o := range won {
		id := o.record.PartitionID
		require.GreaterOrEqual(t, numbers[id]/width, acknowledged[i], "partition %s", id)
		last[id] = -1
	}
	// At no revision did a checkpoint fall behind its round, nor were operations applied without their checkpoint.
	final := int64(0)
	for _, revision := range revisions {
		final = max(final, revision)
	}
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	for resp := range direct.Watch(ctx, "/", clientv3.WithRange("0"), clientv3.WithRev(started.Header.Revision+1)) {
		require.NoError(t, resp.Err())
		written, operated := map[int64]map[string]int64{}, map[int64]map[string]int64{}
		for _, e := range resp.Events {
			require.Equal(t, mvccpb.PUT, e.Type)
			if id, ok := strings.CutPrefix(string(e.Kv.Key), "/ops/"); ok {
				n, err := strconv.ParseInt(string(e.Kv.Value), 10, 64)
				require.NoError(t, err)
				note(operated, e.Kv.ModRevision, id, n)
			} else if _, kd, id, err := s.session.Keys.Parse(string(e.Kv.Key)); err == nil && kd == record.KindCheckpoint {
				c, err := record.ReadCheckpoint(group, id, e.Kv)
				require.NoError(t, err)
				require.GreaterOrEqual(t, c.Position.SequenceNumber()/width, last[id]/width, "partition %s", id)
				last[id] = c.Position.SequenceNumber()
				note(written, e.Kv.ModRevision, id, c.Position.SequenceNumber())
			}
		}
		for revision, operations := range operated {
			require.Equal(t, operations, written[revision], "operations and their checkpoint")
		}
		if resp.Header.Revision >= final {
			cancel()
		}
	}
	require.Equal(t, numbers, last)
}

func note(m map[int64]map[string]int64, revision int64, id string, n int64) {
	if m[revision] == nil {
		m[revision] = map[string]int64{}
	}
	m[revision][id] = n
}

// A program gives its etcd client the context that SIGTERM cancels. The client keeps working afterwards.
func TestStore_OutlivesClientContext(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	ctx, sigterm := context.WithCancel(context.Background())
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Context = ctx })
	s := startStore(t, client, harness.StartKeeper(t, cluster.Client(t), 10*time.Second))
	o := claimAll(t, s, harness.Group(t), "owner", harness.Partitions(1))[0]
	sigterm()
	last := at(1)
	require.NoError(t, o.ReleaseWithCheckpoint(harness.Context(t), last))
}

// A program closes its etcd client before the store. Calls in flight return, and Close does not hang.
func TestClose_AfterClientIsClosed(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	s := startStore(t, client, harness.StartKeeper(t, cluster.Client(t), 10*time.Second))
	var writing sync.WaitGroup
	for _, o := range claimAll(t, s, harness.Group(t), "owner", harness.Partitions(30)) {
		writing.Go(func() {
			n := int64(0)
			for o.Checkpoint(context.Background(), tenure.At(n)) == nil {
				n++
			}
		})
	}
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight > 0 })
	require.NoError(t, client.Close())
	writing.Wait()
	require.NoError(t, s.Close(harness.Context(t)))
}

// onePerKey checks that no two writes of one checkpoint are in flight at the same time.
type onePerKey struct {
	mu         sync.Mutex
	underWay   map[string]map[string]int // by key: write_ids and how many copies of each
	violations []string                  // keys
	attempts   int
}

func newOnePerKey() *onePerKey { return &onePerKey{underWay: map[string]map[string]int{}} }

func (k *onePerKey) watch(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		opts ...grpc.CallOption,
	) error {
		if txn, ok := req.(*pb.TxnRequest); ok {
			writes := map[string]string{}
			checkpointsIn(txn, writes)
			k.count(writes, 1)
			defer k.count(writes, -1)
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	}))
}

func (k *onePerKey) count(writes map[string]string, by int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, id := range writes {
		if k.underWay[key] == nil {
			k.underWay[key] = map[string]int{}
		}
		if by > 0 {
			k.attempts++
		}
		if k.underWay[key][id] += by; k.underWay[key][id] == 0 {
			delete(k.underWay[key], id)
		}
		if len(k.underWay[key]) > 1 {
			k.violations = append(k.violations, key)
		}
	}
}

// checkpointsIn finds the checkpoints that a transaction may put: write_ids by key.
func checkpointsIn(req *pb.TxnRequest, writes map[string]string) {
	for _, branch := range [][]*pb.RequestOp{req.GetSuccess(), req.GetFailure()} {
		for _, op := range branch {
			if put := op.GetRequestPut(); put != nil {
				if _, id, err := record.DecodeCheckpoint(put.GetValue()); err == nil {
					writes[string(put.GetKey())] = id
				}
			}
			if inner := op.GetRequestTxn(); inner != nil {
				checkpointsIn(inner, writes)
			}
		}
	}
}
