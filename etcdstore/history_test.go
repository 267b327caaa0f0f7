package etcdstore

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record"
)

// TestStore_RandomHistories claims, checkpoints and releases at random while requests and responses are late or lost.
// Then it compares what the calls have returned with etcd's history. Each subtest is named after its seed.
func TestStore_RandomHistories(t *testing.T) {
	t.Parallel()
	for i := range testkit.SoakTrials(t, 6) {
		seed := uint64(i)
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			simulate(t, seed, func(t *simulation) {
				h := &history{simulation: t, byForce: seed%2 == 1, random: rand.New(rand.NewPCG(seed, 0))}
				a, b := t.start(h.disturb), t.start(h.disturb)
				h.run(a, b)
				h.requireSettled(a, b)
				written := h.readWrites()
				h.checkCalls()
				h.checkStarts(written)
			})
		})
	}
}

// history records the calls of one seed.
type history struct {
	*simulation

	byForce bool // partitions are also taken, records deleted, and leases revoked
	healed  atomic.Bool
	clock   atomic.Int64 // orders calls that begin and end at the same virtual time

	mu     sync.Mutex
	random *rand.Rand
	owned  []*Claim          // all that Claim has returned
	calls  []*checkpointCall // by the sequence number that they write
}

// checkpointCall is a call of Checkpoint, or of Release with a checkpoint.
type checkpointCall struct {
	owner        *Claim
	number       int64
	began, ended int64
	hasOps       bool
	err          error
	revision     int64 // at which etcd has applied it, or 0
}

func (h *history) intN(n int) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.random.IntN(n)
}

// duration returns a random duration: around a round trip, or around the timeouts of requests.
func (h *history) duration() time.Duration {
	limit := []int{2_000, 20_000, 700_000, 4_000_000}[h.intN(4)]
	return time.Duration(1+h.intN(limit)) * time.Microsecond
}

// disturb delays some requests and responses, and loses some responses.
func (h *history) disturb(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	_, isTxn := request.(*pb.TxnRequest)
	_, isAudit := request.(*pb.LeaseTimeToLiveRequest)
	if !isTxn && !isAudit || h.healed.Load() || h.intN(3) > 0 {
		return invoke(ctx, method, request, reply, conn, options...)
	}
	var delays [2]time.Duration // of the request and of the response
	delays[h.intN(2)] = h.duration()
	call := func(ctx context.Context, reply any) error {
		pass(delays[0])
		defer pass(delays[1])
		return invoke(ctx, method, request, reply, conn)
	}
	if h.intN(5) > 1 {
		return detach(ctx, reply, call)
	}
	reset, cancel := context.WithCancel(ctx)
	cancel()
	_ = detach(reset, reply, call)
	return status.Error(codes.Unavailable, "connection reset")
}

// run lets six callers work on two stores, and then waits until no request is in flight.
func (h *history) run(a, b simulatedStore) {
	end := time.Now().Add(25 * time.Second)
	var running sync.WaitGroup
	repeat := func(step func(), pause func() time.Duration) {
		running.Go(func() {
			for ; time.Now().Before(end); pass(pause()) {
				step()
			}
		})
	}
	for _, caller := range []struct {
		store simulatedStore
		owner string
	}{{a, "ann"}, {a, "ann"}, {a, "ann"}, {a, "bob"}, {b, "cat"}, {b, "cat"}} {
		repeat(func() { h.call(caller.store, caller.owner) }, func() time.Duration { return h.duration() / 8 })
	}
	repeat(func() { h.fault([]simulatedStore{a, b}[h.intN(2)]) }, func() time.Duration { return 2 * h.duration() })
	running.Wait()
	h.healed.Store(true)
	pass(25 * time.Second)
}

func (h *history) fault(s simulatedStore) {
	key, _ := s.session.Keys.Partition(h.group, strconv.Itoa(h.intN(2)))
	switch fault := h.intN(12); {
	case fault == 0:
		s.link.Cut(etcdsim.Direction(h.intN(2)))
		pass(time.Duration(5+h.intN(7)) * time.Second)
		s.link.Heal()
	case fault == 1:
		h.etcd.MoveLeader(h.duration(), s.link)
	case fault == 2:
		s.link.Reset()
	case fault < 6 && h.byForce:
		_, _ = h.direct.Delete(h.Context(), key)
	case fault < 8 && h.byForce:
		h.etcd.Revoke(h.etcd.LeaseOf(key))
	case fault%2 == 0:
		_, _ = h.direct.Put(h.Context(), "/ready", "")
	default:
		_, _ = h.direct.Delete(h.Context(), "/ready")
	}
}

// call makes a random call, with a random timeout.
func (h *history) call(s simulatedStore, owner string) {
	ctx, cancel := context.WithTimeout(h.Context(), 3*h.duration())
	defer cancel()
	switch kind, o := h.intN(10), h.recent(owner); {
	case kind < 3 || o == nil:
		h.claimSome(ctx, s, owner)
	case kind == 3:
		_ = o.Release(ctx, tenure.Position{})
	default:
		h.write(ctx, o, kind == 4)
	}
}

// recent returns one of an owner's last three claims, or nil if there are none.
func (h *history) recent(owner string) (o *Claim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, n := len(h.owned)-1, 1+h.random.IntN(3); i >= 0 && n > 0; i-- {
		if h.owned[i].record.OwnerID == owner {
			o, n = h.owned[i], n-1
		}
	}
	return o
}

func (h *history) claimSome(ctx context.Context, s simulatedStore, owner string) {
	options := &ClaimOptions{Keep: true, Restart: h.intN(4) == 0}
	if h.byForce && h.intN(5) == 0 {
		options.Steal, _ = s.ListOwnership(ctx, h.group)
	}
	won, _ := s.Claim(ctx, h.group, owner, [][]string{{"0"}, {"1"}, {"0", "1"}}[h.intN(3)], options)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range won {
		for _, other := range h.owned {
			if !h.byForce && other != o && other.key == o.key && other.Err() == nil && o.Err() == nil {
				h.Errorf("two ownerships are valid: %+v and %+v", other.record, o.record)
			}
		}
		if !slices.Contains(h.owned, o) {
			h.owned = append(h.owned, o)
		}
	}
}

func (h *history) write(ctx context.Context, o *Claim, release bool) {
	var ops []clientv3.Op
	switch h.intN(8) {
	case 0:
		ops = append(ops, clientv3.OpPut("/effect", ""))
	case 1:
		ops = append(ops, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("/ready"), ">", 0)}, nil, nil))
	}
	h.mu.Lock()
	c := &checkpointCall{owner: o, number: int64(len(h.calls)), hasOps: len(ops) > 0, began: h.clock.Add(1)}
	h.calls = append(h.calls, c)
	h.mu.Unlock()
	if release {
		c.err = o.Release(ctx, tenure.At(c.number), ops...)
	} else {
		c.err = o.Checkpoint(ctx, tenure.At(c.number), ops...)
	}
	c.ended = h.clock.Add(1)
}

// requireSettled requires that the stores agree with the records in etcd, and that releasing leaves none.
func (h *history) requireSettled(stores ...simulatedStore) {
	stored, known := map[string]int64{}, map[string]int64{}
	listed, err := h.tool.ListOwnership(h.Context(), h.group)
	require.NoError(h, err)
	for _, o := range listed {
		stored[o.PartitionID], _ = record.ParseETag(o.ETag)
	}
	for _, s := range stores {
		for id, revision := range kept(s.Store, h.group) {
			require.NotContains(h, known, id, "both stores keep the partition")
			known[id] = revision
		}
		requireAtRest(h.T, s.Store)
	}
	require.Equal(h, stored, known, "what etcd has, and what the stores keep")
	for _, o := range h.owned {
		if o.Err() == nil {
			require.Equal(h, stored[o.record.PartitionID], o.revision, "a valid ownership has no record")
		}
		require.NoError(h, o.Release(h.Context(), tenure.Position{}))
	}
	listed, err = h.tool.ListOwnership(h.Context(), h.group)
	require.NoError(h, err)
	require.Empty(h, listed, "orphaned claims")
}

// readWrites returns the calls that etcd applied, in revision order. It requires that each was fenced and applied once.
func (h *history) readWrites() (written []*checkpointCall) {
	keys := h.tool.session.Keys
	last, err := h.direct.Put(h.Context(), keys.Prefix+"/end", "")
	require.NoError(h, err)
	ctx, cancel := context.WithCancel(h.Context())
	defer cancel()
	fences := map[string]int64{}
	for response := range h.direct.Watch(ctx, keys.Prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		for _, event := range response.Events {
			if event.Kv.ModRevision == last.Header.Revision {
				return written
			}
			_, kind, id, _ := keys.Parse(string(event.Kv.Key))
			if kind == record.KindOwnership {
				fences[id] = event.Kv.ModRevision
				continue
			}
			checkpoint, _, err := record.DecodeCheckpoint(event.Kv.Value)
			require.NoError(h, err)
			c := h.calls[checkpoint.Position.SequenceNumber()]
			require.Equal(h, c.owner.revision, fences[id], "checkpoint %d was not fenced", c.number)
			require.Zero(h, c.revision, "checkpoint %d was applied twice", c.number)
			c.revision, written = event.Kv.ModRevision, append(written, c)
		}
	}
	require.FailNow(h, "the watch has ended")
	return nil
}

// checkCalls requires that checkpoints were applied in call order, and consistently with what the calls returned.
func (h *history) checkCalls() {
	for _, c := range h.calls {
		require.NotErrorIs(h, c.err, tenure.ErrCheckpointConflict, "only owners have written")
		if c.err != nil && !errors.Is(c.err, tenure.ErrOutcomeUnknown) {
			require.Zero(h, c.revision, "checkpoint %d was applied despite: %v", c.number, c.err)
		}
		superseded := false
		for _, other := range h.calls {
			if other.owner != c.owner || other.revision == 0 {
				continue
			}
			superseded = superseded || !c.hasOps && other.ended > c.began
			require.False(h, c.ended < other.began && c.revision > other.revision,
				"checkpoint %d has replaced the later %d", c.number, other.number)
		}
		require.True(h, c.err != nil || c.revision > 0 || superseded, "checkpoint %d was acknowledged and lost", c.number)
	}
}

// checkStarts requires that each claim starts at the last checkpoint before it.
func (h *history) checkStarts(written []*checkpointCall) {
	require.NotEmpty(h, written)
	for _, o := range h.owned {
		var want *int64
		for _, c := range written {
			if c.owner.key == o.key && c.revision < o.revision {
				want = &c.number
			}
		}
		start, _, _ := o.StartCheckpoint()
		require.Equal(h, want, record.NullableNumber(start.Position), "the start of %+v", o.record)
	}
}
