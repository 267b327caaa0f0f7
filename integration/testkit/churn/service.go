package churn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
	"uuid"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/retry"
)

// service is the replicas of one group, which all read the same table of tenants. It observes their handlers and their
// requests.
type service struct {
	t       *testing.T
	etcd    *etcdsim.Etcd // nil with a real etcd
	connect func(...func(*clientv3.Config)) *clientv3.Client

	// A test may change these before it starts replicas.
	options    balancer.Options
	latency    time.Duration                              // of the source, on average
	view       func(replica int, table []string) []string // what a replica lists
	refreshes  bool                                       // see Case
	isBalanced bool                                       // the lists allow even shares
	work       func(context.Context, *tenant) error       // what a handler does

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	table    []string           // in byte order, never modified in place
	tenants  map[string]*tenant // including those that have left
	replicas []*replica         // those that have not been stopped
	started  int                // replicas
	counts   counts
}

type tenant struct {
	arrivedAt, leftAt time.Time
	stoppedAt         time.Time // when its latest handler returned
	owner             *replica  // while a handler runs

	gone chan struct{} // closed when it leaves
}

// idle is the work of a handler that does not notice when its tenant leaves.
func idle(ctx context.Context, _ *tenant) error {
	<-ctx.Done()
	return nil
}

// failOnceGone is the work of a handler that does.
func failOnceGone(ctx context.Context, t *tenant) error {
	select {
	case <-t.gone:
		return errors.New("there is no such tenant")
	case <-ctx.Done():
		return nil
	}
}

type replica struct {
	member *balancer.Member
	stop   func()
}

// counts is what a service has done since they were last taken.
type counts struct {
	requests int
	stored   int // bytes of the keys and values that etcd has put
	calls    int // of the source
	moves    int // starts of a tenant that has run before, and has not left

	longestStart time.Duration // from a tenant's arrival until its first handler
	longestStop  time.Duration // from its departure until a handler has returned
	longestGap   time.Duration // between two handlers in a move
}

func newService(t *testing.T, tenants int, connect func(...func(*clientv3.Config)) *clientv3.Client) *service {
	t.Helper()

	s := &service{
		t:          t,
		connect:    connect,
		options:    balancer.Options{Logger: zap.NewNop()},
		latency:    20 * time.Millisecond,
		view:       func(_ int, table []string) []string { return table },
		isBalanced: true,
		work:       idle,
		tenants:    make(map[string]*tenant),
	}

	s.ctx, s.cancel = context.WithCancel(t.Context())
	s.change(tenants, 0)

	return s
}

func newSimulatedService(t *testing.T, tenants int) *service {
	t.Helper()

	etcd := etcdsim.New(t, rand.Uint64())
	etcd.SetCapacity(etcdsim.Capacity{CPUs: 1, Sync: 5 * time.Millisecond})

	s := newService(t, tenants, func(changes ...func(*clientv3.Config)) *clientv3.Client {
		client, link := etcd.Client(changes...)
		link.Delay(500 * time.Microsecond)

		return client
	})
	s.etcd = etcd

	return s
}

func (s *service) stop() {
	s.cancel()
	s.running.Wait()
}

// change adds new tenants to the table, and removes random ones.
func (s *service) change(arrivals, departures int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	table := slices.Clone(s.table)
	for range departures {
		i := rand.IntN(len(table))
		s.tenants[table[i]].leftAt = time.Now()
		close(s.tenants[table[i]].gone)
		table = slices.Delete(table, i, i+1)
	}

	for range arrivals {
		id := uuid.New().String()
		s.tenants[id] = &tenant{arrivedAt: time.Now(), gone: make(chan struct{})}
		table = append(table, id)
	}

	slices.Sort(table)
	s.table = table

	if s.refreshes && len(s.replicas) > 0 {
		s.replicas[rand.IntN(len(s.replicas))].member.Refresh()
	}
}

// changeSteadily lets tenants arrive and leave at random times, each at the given rate per second, until end is called.
func (s *service) changeSteadily(rate float64) (end func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	repeat := func(arrivals, departures int) {
		for retry.Sleep(ctx, time.Duration(rand.ExpFloat64()/rate*float64(time.Second))) == nil {
			s.change(arrivals, departures)
		}
	}

	s.running.Go(func() { repeat(1, 0) })
	s.running.Go(func() { repeat(0, 1) })

	return cancel
}

// startSettled starts the first replicas almost together, and waits until they share the tenants. It returns what that
// has cost.
func (s *service) startSettled(replicas int) counts {
	for range replicas {
		s.start()
		<-time.After(rand.N(40 * time.Millisecond))
	}

	s.settle()
	return s.takeCounts()
}

// start starts another replica.
func (s *service) start() {
	n := s.started
	s.started++

	options := s.options
	options.OwnerID = fmt.Sprintf("sync-7d9f8b6c5-%05d", n)
	options.Driver = &driver.Config{Lock: new(identity.Lock)}
	if s.etcd != nil {
		options.Driver.Clock = testkit.Clock()
	}

	client := s.connect(func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(s.invoke))
	})

	ctx, cancel := context.WithCancel(s.ctx)
	done := make(chan struct{})
	r := &replica{stop: func() {
		cancel()
		<-done
	}}

	var err error
	r.member, err = balancer.New(client, tenure.NewGroup("tenants", "sync"), s.sourceOf(n), s.handlerOf(r), &options)
	require.NoError(s.t, err)

	s.mu.Lock()
	s.replicas = append(s.replicas, r)
	s.mu.Unlock()

	s.running.Go(func() {
		defer close(done)

		err := r.member.Run(ctx)
		assert.Error(s.t, ctx.Err(), "%s has ended by itself: %v", options.OwnerID, err)
	})
}

// deploy replaces each replica. The new one starts, and the oldest one stops 6 s later.
func (s *service) deploy() {
	for range len(s.replicas) {
		s.start()
		<-time.After(6 * time.Second)

		s.mu.Lock()
		oldest := s.replicas[0]
		s.replicas = s.replicas[1:]
		s.mu.Unlock()

		oldest.stop()
	}
}

func (s *service) sourceOf(replica int) balancer.Source {
	return func(ctx context.Context) ([]string, error) {
		s.mu.Lock()
		s.counts.calls++
		listed := s.view(replica, s.table)
		s.mu.Unlock()

		return listed, retry.Sleep(ctx, s.latency/2+rand.N(s.latency))
	}
}

func (s *service) handlerOf(r *replica) balancer.Handler {
	return func(ctx context.Context, p *balancer.Partition) error {
		t := s.handlerStarted(r, p.ID())
		defer s.handlerReturned(p.ID())

		return s.work(ctx, t)
	}
}

func (s *service) handlerStarted(r *replica, id string) *tenant {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.tenants[id]
	if t.owner != nil {
		s.t.Errorf("tenant %s has two handlers", id)
	}

	t.owner = r

	switch {
	case !t.leftAt.IsZero():
	case t.stoppedAt.IsZero():
		s.counts.longestStart = max(s.counts.longestStart, time.Since(t.arrivedAt))
	default:
		s.counts.moves++
		s.counts.longestGap = max(s.counts.longestGap, time.Since(t.stoppedAt))
	}

	return t
}

func (s *service) handlerReturned(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.tenants[id]
	t.owner = nil
	t.stoppedAt = time.Now()

	if !t.leftAt.IsZero() {
		s.counts.longestStop = max(s.counts.longestStop, time.Since(t.leftAt))
	}
}

// settle waits until the replicas handle exactly the tenants in the table, in even shares.
func (s *service) settle() {
	const limit = 3 * time.Minute

	for began := time.Now(); ; <-time.After(250 * time.Millisecond) {
		wrong, spread := s.state()
		if wrong == 0 && (spread <= 1 || !s.isBalanced) {
			return
		}

		require.Less(s.t, time.Since(began), limit, "%d tenants are wrong, and the shares differ by %d", wrong, spread)
	}
}

// state returns how many tenants wait for a handler or for its end, and by how much the replicas' shares differ.
func (s *service) state() (wrong, spread int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	shares := make(map[*replica]int)
	for _, r := range s.replicas {
		shares[r] = 0
	}

	for _, t := range s.tenants {
		if t.owner != nil {
			shares[t.owner]++
		}

		if (t.owner != nil) != t.leftAt.IsZero() {
			wrong++
		}
	}

	sizes := slices.Collect(maps.Values(shares))
	return wrong, slices.Max(sizes) - slices.Min(sizes)
}

func (s *service) takeCounts() counts {
	s.mu.Lock()
	defer s.mu.Unlock()

	taken := s.counts
	s.counts = counts{}

	return taken
}

// invoke sends a request of a replica, and counts it.
func (s *service) invoke(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	err := send(ctx, method, request, response, conn, options...)

	s.mu.Lock()
	defer s.mu.Unlock()

	s.counts.requests++
	if result, isTxn := response.(*pb.TxnResponse); isTxn && err == nil {
		txn, _ := request.(*pb.TxnRequest)
		s.counts.stored += storedBy(txn, result)
	}

	return err
}

// storedBy returns the bytes of the keys and values that a transaction has put.
func storedBy(txn *pb.TxnRequest, response *pb.TxnResponse) (bytes int) {
	ops := txn.GetFailure()
	if response.GetSucceeded() {
		ops = txn.GetSuccess()
	}

	for i, op := range ops {
		bytes += len(op.GetRequestPut().GetKey()) + len(op.GetRequestPut().GetValue())
		bytes += storedBy(op.GetRequestTxn(), response.GetResponses()[i].GetResponseTxn())
	}

	return bytes
}
