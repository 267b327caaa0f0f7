package etcdsim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/coreos/go-semver/semver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/traceutil"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// Etcd is a simulated etcd.
type Etcd struct {
	tb      testing.TB
	log     *zap.Logger // for etcd's own code; discards everything
	records *memory
	lessor  lease.Lessor
	kv      mvcc.WatchableKV
	started time.Time
	timer   *time.Timer // fires when the next event is due
	stopped chan struct{}
	running sync.WaitGroup

	mu               sync.Mutex
	random           *rand.Rand
	queue            eventQueue
	scheduled        uint64 // total number of events
	raftTerm         uint64
	electing         bool     // There is no leader.
	waitingForLeader []func() // requests that arrived during an election
	staleRaftTerm    uint64   // the former leader's Raft term
	staleUntil       time.Duration
	noSpace          bool
	leases           int64 // number of lease IDs assigned so far

	machine  *machine // nil while etcd is infinitely fast
	links    []*Link
	isDown   bool
	restores int64
}

// electionTimeout is the maximum time without a leader. A new leader also extends all leases by it.
const electionTimeout = time.Second

// New returns an etcd that stops when the test ends. Call it in a synctest bubble.
func New(tb testing.TB, seed uint64) *Etcd {
	tb.Helper()
	e := &Etcd{
		tb: tb, log: zap.NewNop(), random: rand.New(rand.NewPCG(seed, 0)), raftTerm: 2, stopped: make(chan struct{}),
		started: time.Now(), timer: time.NewTimer(time.Hour),
	}
	e.records = &memory{buckets: make(map[backend.BucketID][]record)}
	e.lessor = lease.NewLessor(e.log, e.records, version{}, lease.LessorConfig{MinLeaseTTL: 1})
	e.kv = mvcc.New(e.log, e.records, e.lessor, mvcc.StoreConfig{})
	e.lessor.SetRangeDeleter(e.beginDelete)
	e.lessor.Promote(0)
	e.running.Go(e.run)
	e.running.Go(e.expire)
	tb.Cleanup(e.close)
	return e
}

//nolint:ireturn // etcd defines the type.
func (e *Etcd) beginDelete() lease.TxnDelete { return e.kv.Write(traceutil.TODO()) }

func (e *Etcd) close() {
	close(e.stopped)
	e.running.Wait()
	e.lessor.Stop()
	_ = e.kv.Close()
}

type version struct{}

func (version) Version() *semver.Version { return semver.New("3.7.0") }

// randomBelow returns a random duration below limit. The caller must hold mu.
func (e *Etcd) randomBelow(limit time.Duration) time.Duration {
	return time.Duration(e.random.Int64N(int64(limit)))
}

// Client returns a client with its own network link, and closes it when the test ends. The changes are applied to the
// client's configuration and may add interceptors.
func (e *Etcd) Client(changes ...func(*clientv3.Config)) (*clientv3.Client, *Link) {
	e.tb.Helper()
	l := &Link{etcd: e, backoff: minBackoff, changed: make(chan struct{})}
	l.change(func() {
		e.links = append(e.links, l)
		l.connect()
	})
	cfg := clientv3.Config{
		Endpoints: []string{"http://sim:1"}, Logger: zap.NewNop(),
		BackoffJitterFraction: 1e-9, // All randomness comes from the seed.
	}
	for _, change := range changes {
		change(&cfg)
	}
	// These interceptors run after all others, including the client's retry interceptors.
	cfg.DialOptions = append(cfg.DialOptions,
		grpc.WithChainUnaryInterceptor(l.invoke), grpc.WithChainStreamInterceptor(l.open))
	client, err := clientv3.New(cfg)
	if err != nil {
		e.tb.Fatalf("etcdsim: new client: %v", err)
	}
	context.AfterFunc(client.Ctx(), l.close)
	e.tb.Cleanup(func() { _ = client.Close() })
	return client, l
}

// Observer returns a client for the test itself, which neither [Etcd.Stop] nor [Etcd.SetCapacity] affects.
func (e *Etcd) Observer() *clientv3.Client {
	e.tb.Helper()
	client, l := e.Client()
	l.change(func() { l.isObserver = true })

	return client
}

// Stop resets all connections, and refuses new ones until [Etcd.Start]. No lease expires in the meantime.
func (e *Etcd) Stop() {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.isDown = true
	e.lessor.Demote()

	for _, l := range e.links {
		if !l.isObserver {
			l.reset()
		}
	}
}

// Start starts etcd again after [Etcd.Stop]. All leases get their full TTL.
func (e *Etcd) Start() {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.isDown = false
	e.raftTerm++
	e.lessor.Promote(electionTimeout)
}

// MoveLeader triggers a leader election, during which requests wait. Until stale has passed after the election, the
// former leader keeps responding to lease renewals on the given links and on links passed to earlier calls. It
// revokes no lease unless the caller makes it.
func (e *Etcd) MoveLeader(stale time.Duration, links ...*Link) *FormerLeader {
	e.mu.Lock()
	defer e.mu.Unlock()
	former := e.freezeLeader()
	if e.electing {
		return former
	}
	e.electing, e.staleRaftTerm = true, e.raftTerm
	e.lessor.Demote()
	for _, l := range links {
		l.reachesFormerLeader = true
	}
	e.after(electionTimeout/2+e.randomBelow(electionTimeout/2), func() {
		e.raftTerm++
		e.staleUntil = e.now() + stale
		e.lessor.Promote(electionTimeout)
		e.electing = false
		for _, request := range e.waitingForLeader {
			e.serve(request)
		}
		e.waitingForLeader = nil
	})
	return former
}

// StopFormerLeader makes the former leader stop responding to lease renewals.
func (e *Etcd) StopFormerLeader() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.staleUntil = e.now()
}

// SetNoSpace sets whether etcd is out of space.
func (e *Etcd) SetNoSpace(out bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.noSpace = out
}

// Compact compacts up to the current revision.
func (e *Etcd) Compact() {
	_, _ = e.kv.Compact(traceutil.TODO(), e.kv.Rev()) // fails only if there is nothing to compact
}

// List returns the keys with a prefix, and the current revision. Unlike a request, it takes no time.
func (e *Etcd) List(prefix string) (kvs []*mvccpb.KeyValue, revision int64) {
	end := clientv3.GetPrefixRangeEnd(prefix)
	found, err := e.kv.Range(context.Background(), []byte(prefix), []byte(end), mvcc.RangeOptions{})
	if err != nil {
		e.tb.Errorf("etcdsim: list: %v", err)
		return nil, 0
	}

	return found.KVs, found.Rev
}

// LeaseOf returns the lease of a key, or 0 if it has none.
func (e *Etcd) LeaseOf(key string) int64 {
	return int64(e.lessor.GetLease(lease.LeaseItem{Key: key}))
}

// Leases returns the IDs of all leases, in ascending order.
func (e *Etcd) Leases() (ids []int64) {
	for _, l := range e.lessor.Leases() {
		ids = append(ids, int64(l.ID))
	}

	slices.Sort(ids)
	return ids
}

// Value returns the value of a key, or nil if it does not exist.
func (e *Etcd) Value(key string) []byte {
	found, err := e.kv.Range(context.Background(), []byte(key), nil, mvcc.RangeOptions{})
	if err != nil || len(found.KVs) == 0 {
		return nil
	}
	return found.KVs[0].Value
}

// Revoke revokes a lease.
func (e *Etcd) Revoke(id int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.revoke(id)
}

// revoke revokes a lease, and reports whether it existed. The caller must hold mu.
func (e *Etcd) revoke(id int64) bool { return e.lessor.Revoke(lease.LeaseID(id)) == nil }

// expire revokes expired leases.
func (e *Etcd) expire() {
	for {
		select {
		case expired := <-e.lessor.ExpiredLeasesC():
			e.mu.Lock()
			for _, l := range expired {
				e.admit(context.Background(), e.machine, &pb.LeaseRevokeRequest{ID: int64(l.ID)}, func(proto.Message, error) {})
			}
			e.mu.Unlock()
		case <-e.stopped:
			return
		}
	}
}

// serve calls process once there is a leader. Requests that arrive at the same time are processed in random order. The
// caller must hold mu, and process is called with mu held.
func (e *Etcd) serve(process func()) {
	e.after(e.randomBelow(100*time.Microsecond), func() {
		if e.electing {
			e.waitingForLeader = append(e.waitingForLeader, process)
			return
		}
		process()
	})
}

func (e *Etcd) header() *pb.ResponseHeader {
	return e.fillHeader(&pb.ResponseHeader{Revision: e.kv.Rev()})
}

// fillHeader sets the cluster ID, member ID and Raft term of a response header.
func (e *Etcd) fillHeader(header *pb.ResponseHeader) *pb.ResponseHeader {
	header.ClusterId, header.MemberId, header.RaftTerm = 1, 1, e.raftTerm
	return header
}

// neverClosed is the channel that etcd's client uses for contexts that are never canceled. It is created outside the
// synctest bubble, and virtual time does not advance while a goroutine waits on such a channel. A nil channel is safe.
//
//go:linkname neverClosed go.etcd.io/etcd/client/v3.valCtxCh
var neverClosed chan struct{}

// restoreChunk is the number of records that etcd's store reads at a time on startup. It always allocates space for
// them, and the default of 10,000 would take 7% of a simulated group's memory. Here there are no records to read.
//
//go:linkname restoreChunk go.etcd.io/etcd/server/v3/storage/mvcc.restoreChunkKeys
var restoreChunk int

// Set these in init, because the clients of other tests read neverClosed concurrently.
func init() { neverClosed, restoreChunk = nil, 100 } //nolint:gochecknoinits // See the comment above.
