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
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// Whatever the network does, what the store's calls return is consistent with what etcd has applied (G1, G3).
//
// Six callers on two stores claim, checkpoint and release two partitions at random, while requests and responses are
// late or lost. Each checkpoint has a unique sequence number, which identifies its call in etcd's history. There is no
// separate model: afterwards, that history is compared with the results of the calls.
//
// Each subtest is named after its seed. With odd seeds, owners also lose their partitions by force.
func TestStore_RandomHistories(t *testing.T) {
	t.Parallel()

	for i := range testkit.SoakTrials(t, 6) {
		seed := uint64(i)
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			simulate(t, seed, func(t *simulation) {
				h := &history{simulation: t, byForce: seed%2 == 1, random: rand.New(rand.NewPCG(seed, 0))}
				a := t.start(h.disturb)
				b := t.start(h.disturb)

				// The callers work under faults. Then late requests arrive, and audits clean up after them.
				h.runCallers(a, b)
				h.settle()

				// No ownership record is orphaned.
				h.requireStoresAgreeWithEtcd(a, b)
				h.requireReleasesLeaveNoRecord()

				// etcd's history of checkpoints explains every result.
				applied := h.requireFencedAndAppliedOnce()
				h.requireResultsAreTrue()
				h.requireAppliedInCallOrder()
				h.requireStartsAtLastCheckpoint(applied)
			})
		})
	}
}

// history records the calls of one seed.
type history struct {
	*simulation

	byForce bool         // partitions are also stolen, records deleted, and leases revoked
	healed  atomic.Bool  // disturb lets all requests pass
	clock   atomic.Int64 // orders calls that begin and end at the same virtual time

	mu     sync.Mutex
	random *rand.Rand
	owned  []*Claim          // all that Claim has returned
	calls  []*checkpointCall // indexed by the sequence number that they write
}

// checkpointCall is a call of Checkpoint, or of Release with a checkpoint.
type checkpointCall struct {
	claim        *Claim
	sequence     int64
	began, ended int64 // on history.clock
	hasOps       bool
	err          error
	revision     int64 // at which etcd has applied it, or 0
}

// historyReadyKey is the key on which some checkpoints depend. It comes and goes, so their compares sometimes fail.
const historyReadyKey = "/ready"

// runCallers makes random calls and injects random faults for 25 s.
func (h *history) runCallers(a, b simulatedStore) {
	end := time.Now().Add(25 * time.Second)
	var running sync.WaitGroup

	// Callers race with others of the same owner, of the same store, and of the other store.
	for _, caller := range []struct {
		store simulatedStore
		owner string
	}{{a, "ann"}, {a, "ann"}, {a, "ann"}, {a, "bob"}, {b, "cat"}, {b, "cat"}} {
		running.Go(func() {
			for time.Now().Before(end) {
				h.call(caller.store, caller.owner)
				pass(h.duration() / 8)
			}
		})
	}

	stores := []simulatedStore{a, b}
	running.Go(func() {
		for time.Now().Before(end) {
			h.injectFault(stores[h.intN(2)])
			pass(2 * h.duration())
		}
	})

	running.Wait()
}

// settle ends the faults, and waits until no request is in flight.
func (h *history) settle() {
	h.healed.Store(true)
	pass(25 * time.Second)
}

// call makes a random call, with a random timeout.
func (h *history) call(s simulatedStore, owner string) {
	ctx, cancel := context.WithTimeout(h.Context(), 3*h.duration())
	defer cancel()

	kind := h.intN(10)
	claim := h.recentClaim(owner)

	switch {
	case kind < 3 || claim == nil:
		h.claimSome(ctx, s, owner)
	case kind == 3:
		_ = claim.Release(ctx, tenure.Position{}) // Even if it fails, the record must be gone in the end.
	case kind == 4:
		h.write(ctx, claim, claim.Release)
	default:
		h.write(ctx, claim, claim.Checkpoint)
	}
}

// recentClaim returns one of an owner's last three claims, which may have ended, or nil if there are none.
func (h *history) recentClaim(owner string) *Claim {
	h.mu.Lock()
	defer h.mu.Unlock()

	var recent *Claim
	remaining := 1 + h.random.IntN(3)
	for _, claim := range slices.Backward(h.owned) {
		if claim.record.OwnerID != owner {
			continue
		}

		recent = claim
		remaining--
		if remaining == 0 {
			break
		}
	}

	return recent
}

// claimSome claims one or both partitions, sometimes as a restart or a steal, and records the claims that it wins.
func (h *history) claimSome(ctx context.Context, s simulatedStore, owner string) {
	options := &ClaimOptions{Keep: true, Restart: h.intN(4) == 0}
	if h.byForce && h.intN(5) == 0 {
		options.Steal, _ = s.ListOwnership(ctx, h.group)
	}

	// The claims that a call returns count even if it also returns an error.
	partitions := [][]string{{"0"}, {"1"}, {"0", "1"}}[h.intN(3)]
	won, _ := s.Claim(ctx, h.group, owner, partitions, options)

	h.mu.Lock()
	defer h.mu.Unlock()

	for _, claim := range won {
		// An owner that loses its partition by force notices that only later.
		if !h.byForce {
			h.assertOnlyValidClaim(claim)
		}

		if !slices.Contains(h.owned, claim) {
			h.owned = append(h.owned, claim)
		}
	}
}

// assertOnlyValidClaim reports another claim of the partition that is valid at the same time. The caller must hold mu.
func (h *history) assertOnlyValidClaim(claim *Claim) {
	for _, other := range h.owned {
		isRival := other != claim && other.key == claim.key
		if isRival && other.Err() == nil && claim.Err() == nil {
			h.Errorf("two claims are valid: %+v and %+v", other.record, claim.record)
		}
	}
}

// write writes the next sequence number with method, which is the claim's Checkpoint or Release, and records the call.
func (h *history) write(
	ctx context.Context, claim *Claim, method func(context.Context, tenure.Position, ...clientv3.Op) error,
) {
	// Some checkpoints carry an operation or a compare, so that the store must not supersede them.
	var ops []clientv3.Op
	switch h.intN(8) {
	case 0:
		ops = append(ops, clientv3.OpPut("/effect", ""))
	case 1:
		isReady := clientv3.Compare(clientv3.Version(historyReadyKey), ">", 0)
		ops = append(ops, clientv3.OpTxn([]clientv3.Cmp{isReady}, nil, nil))
	}

	h.mu.Lock()
	call := &checkpointCall{claim: claim, sequence: int64(len(h.calls)), hasOps: len(ops) > 0, began: h.clock.Add(1)}
	h.calls = append(h.calls, call)
	h.mu.Unlock()

	call.err = method(ctx, tenure.At(call.sequence), ops...)
	call.ended = h.clock.Add(1)
}

// injectFault disrupts a store's network or etcd, or changes a key behind the stores' backs.
func (h *history) injectFault(s simulatedStore) {
	ownershipKey, _ := s.session.Keys.Partition(h.group, strconv.Itoa(h.intN(2)))

	switch fault := h.intN(12); {
	case fault == 0:
		// One direction is cut for 5 to 11 s, which the lease may or may not survive.
		s.link.Cut(etcdsim.Direction(h.intN(2)))
		pass(time.Duration(5+h.intN(7)) * time.Second)
		s.link.Heal()
	case fault == 1:
		h.etcd.MoveLeader(h.duration(), s.link)
	case fault == 2:
		s.link.Reset()
	case fault < 6 && h.byForce:
		_, _ = h.direct.Delete(h.Context(), ownershipKey)
	case fault < 8 && h.byForce:
		h.etcd.Revoke(h.etcd.LeaseOf(ownershipKey))
	case fault%2 == 0:
		_, _ = h.direct.Put(h.Context(), historyReadyKey, "")
	default:
		_, _ = h.direct.Delete(h.Context(), historyReadyKey)
	}
}

// disturb is a gRPC interceptor that delays a third of the transactions and audits, and loses some of their responses.
func (h *history) disturb(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	_, isTxn := request.(*pb.TxnRequest)
	_, isAudit := request.(*pb.LeaseTimeToLiveRequest)
	isEligible := (isTxn || isAudit) && !h.healed.Load()
	if !isEligible || h.intN(3) > 0 {
		return invoke(ctx, method, request, reply, conn, options...)
	}

	// Either the request or the response is late.
	var delays [2]time.Duration // by etcdsim.Direction
	delays[h.intN(2)] = h.duration()
	delayed := func(ctx context.Context, reply any) error {
		pass(delays[etcdsim.ToServer])
		defer pass(delays[etcdsim.ToClient])

		return invoke(ctx, method, request, reply, conn)
	}

	// Usually the client waits for the response. The request reaches etcd even if the client times out first.
	if h.intN(5) > 1 {
		return detach(ctx, reply, delayed)
	}

	// Otherwise its connection breaks immediately, with the request still on its way.
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	_ = detach(canceled, reply, delayed)

	return status.Error(codes.Unavailable, "connection reset")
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

// requireStoresAgreeWithEtcd requires that exactly one store keeps each ownership record, and that each valid claim
// has its record.
func (h *history) requireStoresAgreeWithEtcd(stores ...simulatedStore) {
	listed, err := h.tool.ListOwnership(h.Context(), h.group)
	require.NoError(h, err)
	inEtcd := map[string]int64{}
	for _, ownership := range listed {
		inEtcd[ownership.PartitionID], _ = record.ParseETag(ownership.ETag)
	}

	inStores := map[string]int64{}
	for _, s := range stores {
		for partition, revision := range kept(s.Store, h.group) {
			require.NotContains(h, inStores, partition, "both stores keep the partition")
			inStores[partition] = revision
		}
		requireAtRest(h.T, s.Store)
	}
	require.Equal(h, inEtcd, inStores)

	for _, claim := range h.owned {
		if claim.Err() == nil {
			require.Equal(h, inEtcd[claim.record.PartitionID], claim.revision, "a valid claim has no record")
		}
	}
}

// requireReleasesLeaveNoRecord releases every claim that a caller has received. No caller could ever release a record
// that remains.
func (h *history) requireReleasesLeaveNoRecord() {
	for _, claim := range h.owned {
		require.NoError(h, claim.Release(h.Context(), tenure.Position{}))
	}

	listed, err := h.tool.ListOwnership(h.Context(), h.group)
	require.NoError(h, err)
	require.Empty(h, listed, "orphaned claims")
}

// requireFencedAndAppliedOnce replays etcd's history, and requires that each checkpoint was written while its claim
// owned the partition, and only once. It sets the revisions of those calls, and returns them in revision order.
func (h *history) requireFencedAndAppliedOnce() (applied []*checkpointCall) {
	keys := h.tool.session.Keys
	fences := map[string]int64{} // by partition: the revision of the last put or deletion of its ownership

	for _, event := range etcdEventsSince(h.T, h.direct, keys.Prefix+"/", 1) {
		_, kind, partition, _ := keys.Parse(string(event.Kv.Key))
		if kind == record.KindOwnership {
			fences[partition] = event.Kv.ModRevision
			continue
		}

		checkpoint, _, err := record.DecodeCheckpoint(event.Kv.Value)
		require.NoError(h, err)
		call := h.calls[checkpoint.Position.SequenceNumber()]
		require.Equal(h, call.claim.revision, fences[partition], "checkpoint %d was not fenced", call.sequence)
		require.Zero(h, call.revision, "checkpoint %d was applied twice", call.sequence)

		call.revision = event.Kv.ModRevision
		applied = append(applied, call)
	}

	require.NotEmpty(h, applied, "the faults have let no checkpoint through")

	return applied
}

// requireResultsAreTrue requires that an acknowledged checkpoint was applied or superseded, and that a failed one was
// not applied unless its outcome was reported as unknown.
func (h *history) requireResultsAreTrue() {
	for _, call := range h.calls {
		require.NotErrorIs(h, call.err, tenure.ErrCheckpointConflict, "only owners have written")

		if call.err == nil {
			isDurable := call.revision > 0 || h.mayBeSuperseded(call)
			require.True(h, isDurable, "checkpoint %d was acknowledged and lost", call.sequence)
		} else if !errors.Is(call.err, tenure.ErrOutcomeUnknown) {
			require.Zero(h, call.revision, "checkpoint %d was applied despite: %v", call.sequence, call.err)
		}
	}
}

// mayBeSuperseded reports whether the store was allowed not to send a checkpoint: it has no operations, and a
// concurrent or later one of the same claim was applied.
func (h *history) mayBeSuperseded(call *checkpointCall) bool {
	return !call.hasOps && slices.ContainsFunc(h.calls, func(other *checkpointCall) bool {
		return other.claim == call.claim && other.revision > 0 && other.ended > call.began
	})
}

// requireAppliedInCallOrder requires that a claim's checkpoint never replaces one whose call began after it had
// returned, as a late copy would.
func (h *history) requireAppliedInCallOrder() {
	for _, call := range h.calls {
		for _, other := range h.calls {
			isLater := other.claim == call.claim && other.began > call.ended
			if isLater && other.revision > 0 {
				require.LessOrEqual(h, call.revision, other.revision,
					"checkpoint %d has replaced the later %d", call.sequence, other.sequence)
			}
		}
	}
}

// requireStartsAtLastCheckpoint requires that each claim starts at the last checkpoint that etcd applied before it.
func (h *history) requireStartsAtLastCheckpoint(applied []*checkpointCall) {
	for _, claim := range h.owned {
		var want *int64
		for _, call := range applied {
			if call.claim.key == claim.key && call.revision < claim.revision {
				want = &call.sequence
			}
		}

		start, _, _ := claim.StartCheckpoint()
		require.Equal(h, want, record.NullableNumber(start.Position), "the start of %+v", claim.record)
	}
}

// etcdEventsSince returns what has happened to the keys with a prefix, from a revision until now. To find the end, it
// puts one more key with that prefix.
func etcdEventsSince(t *testing.T, client *clientv3.Client, prefix string, revision int64) []*clientv3.Event {
	t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()

	end, err := client.Put(ctx, prefix+"~end", "")
	require.NoError(t, err)

	var events []*clientv3.Event
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		require.NoError(t, response.Err())
		for _, event := range response.Events {
			if event.Kv.ModRevision == end.Header.Revision {
				return events
			}

			events = append(events, event)
		}
	}

	require.FailNow(t, "the watch has ended early")

	return nil
}
