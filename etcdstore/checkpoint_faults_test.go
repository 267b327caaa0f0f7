package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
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
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	faultyPartitions = 12
	faultyRounds     = 25
	callersPerRound  = 6

	// operationsPrefix is followed by a partition. A caller's operation puts its checkpoint's sequence number there.
	operationsPrefix = "/ops/"
)

// Checkpoints stay ordered, durable and atomic while callers give up and the network drops responses and connections.
//
// Each partition is written in rounds. In a round, several callers write concurrently, some with a short timeout and
// some with an operation. The next round begins when all have returned. So rounds are ordered, and the callers of one
// are not. A checkpoint's sequence number identifies its round and its caller. The owner of every second partition
// sometimes restarts between two rounds.
func TestCheckpoint_RandomFaults(t *testing.T) {
	t.Parallel()
	f := startFaultyWrites(t)

	// All partitions run their rounds on the faulty network. Then the store waits for the writes that were abandoned.
	heal := f.breakNetwork()
	err := f.writeAllRounds()
	heal()
	require.NoError(t, err)
	f.store.stop(harness.Context(t))

	// Calls have failed only because of their deadlines, and some of them while their write was in flight.
	fmt.Printf("%s: %d writes acknowledged, %d unknown, %d withdrawn, %d copies sent\n",
		t.Name(), f.acknowledged, f.unknown, len(f.failures)-f.unknown, f.overlaps.copies)
	for _, err := range f.failures {
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	require.Positive(t, f.unknown)

	// A claim has had at most one write in flight. After a restart, the former claim's may still be there too.
	for i, claim := range f.claims {
		if !restartsBetweenRounds(i) {
			require.NotContains(t, f.overlaps.keys, claim.checkpointKey, "two writes were in flight")
		}
	}

	// No acknowledged round is lost.
	stored, revisions := sequences(t, f.direct, f.store, f.group)
	for _, id := range idsOf(f.claims) {
		require.GreaterOrEqual(t, roundOf(stored[id]), f.acknowledgedRound[id], "partition %s", id)
	}

	// At no revision did a checkpoint move back to an earlier round, or were operations applied without their checkpoint.
	latest := map[string]int64{}
	for _, change := range f.history(slices.Max(slices.Collect(maps.Values(revisions)))) {
		for id, sequence := range change.checkpoints {
			require.GreaterOrEqual(t, roundOf(sequence), roundOf(latest[id]), "partition %s", id)
			latest[id] = sequence
		}

		if len(change.operations) > 0 {
			require.Equal(t, change.operations, change.checkpoints, "operations and their checkpoint")
		}
	}

	// That history was complete: it ends with the stored checkpoint of each partition.
	require.Len(t, latest, faultyPartitions)
	require.Equal(t, stored, latest)
}

// roundOf returns the round in which a checkpoint was written.
func roundOf(sequence int64) int64 { return sequence / callersPerRound }

// restartsBetweenRounds reports whether the owner of a partition sometimes restarts.
func restartsBetweenRounds(partition int) bool { return partition%2 == 1 }

// faultyWrites is a store behind a faulty proxy, with the outcomes of its checkpoints.
type faultyWrites struct {
	t        *testing.T
	random   *rand.Rand // only for the test's goroutine
	direct   *clientv3.Client
	proxy    *faultproxy.Proxy
	overlaps *overlappingWrites
	store    *Store
	group    tenure.Group
	claims   []*Claim // the first claim of each partition
	began    int64    // etcd's revision before the first checkpoint

	mu                sync.Mutex // guards the following fields while callers run
	acknowledged      int
	acknowledgedRound map[string]int64 // the latest, by partition
	failures          []error
	unknown           int // failures with an unknown outcome
}

func startFaultyWrites(t *testing.T) *faultyWrites {
	t.Helper()
	cluster := etcdtest.Start(t)
	f := &faultyWrites{
		t:                 t,
		random:            harness.Random(t),
		direct:            cluster.Client(t),
		proxy:             faultproxy.New(t, cluster.Node(0).Address()),
		overlaps:          &overlappingWrites{inFlight: map[string]map[string]int{}},
		group:             harness.Group(t),
		acknowledgedRound: map[string]int64{},
	}

	client := etcdtest.NewClient(t, []string{"http://" + f.proxy.Addr()}, f.overlaps.onClient, network.FastReconnect)
	f.store = startStore(t, client, harness.StartKeeper(t, f.direct, time.Minute))
	f.claims = claimAll(t, f.store, f.group, "owner", harness.Partitions(faultyPartitions))

	now, err := f.direct.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	f.began = now.Header.Revision

	return f
}

// breakNetwork injects random faults until heal is called.
func (f *faultyWrites) breakNetwork() (heal func()) {
	random := rand.New(rand.NewPCG(f.random.Uint64(), 1))
	stop := make(chan struct{})

	var faults sync.WaitGroup
	faults.Go(func() { network.Break(f.store.session.Client, f.proxy, random, stop) })

	return func() {
		close(stop)
		faults.Wait()
		f.proxy.Heal(faultproxy.DropHeld)
	}
}

// writeAllRounds runs the rounds of all partitions concurrently. It returns an error if a restart fails.
func (f *faultyWrites) writeAllRounds() error {
	var partitions errgroup.Group
	for partition := range f.claims {
		random := rand.New(rand.NewPCG(f.random.Uint64(), 2))
		partitions.Go(func() error { return f.writeRounds(partition, random) })
	}

	return partitions.Wait()
}

// writeRounds runs the rounds of one partition.
func (f *faultyWrites) writeRounds(partition int, random *rand.Rand) error {
	claim := f.claims[partition]
	id := claim.record.PartitionID

	for round := range int64(faultyRounds) {
		f.writeRound(claim, round, random)

		if restartsBetweenRounds(partition) && random.IntN(3) == 0 {
			won, err := f.store.Claim(harness.Context(f.t), f.group, "owner", []string{id}, &ClaimOptions{Restart: true})
			if err != nil || len(won) != 1 {
				return errors.Join(fmt.Errorf("the restart of partition %s has won %d claims", id, len(won)), err)
			}

			claim = won[0]
		}
	}

	return nil
}

// writeRound runs the callers of a round, and returns when all of them have.
func (f *faultyWrites) writeRound(claim *Claim, round int64, random *rand.Rand) {
	id := claim.record.PartitionID

	var callers sync.WaitGroup
	for caller := range int64(callersPerRound) {
		sequence := round*callersPerRound + caller

		timeout := harness.Timeout
		if random.IntN(4) == 0 {
			timeout = time.Duration(random.IntN(30)) * time.Millisecond
		}

		var ops []clientv3.Op
		if random.IntN(6) == 0 {
			ops = append(ops, clientv3.OpPut(operationsPrefix+id, strconv.FormatInt(sequence, 10)))
		}

		callers.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			f.recordOutcome(id, round, claim.Checkpoint(ctx, tenure.At(sequence), ops...))
		})
	}

	callers.Wait()
}

func (f *faultyWrites) recordOutcome(partition string, round int64, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err == nil {
		f.acknowledged++
		f.acknowledgedRound[partition] = round

		return
	}

	f.failures = append(f.failures, err)
	if errors.Is(err, tenure.ErrOutcomeUnknown) {
		f.unknown++
	}
}

// revisionPuts are the sequence numbers that one revision has put, by partition.
type revisionPuts struct {
	revision    int64
	checkpoints map[string]int64
	operations  map[string]int64
}

// history returns what etcd has applied since the first claims, in order, at least up to a revision. It requires that
// no key was deleted.
func (f *faultyWrites) history(until int64) []revisionPuts {
	f.t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(f.t))
	defer cancel()

	var history []revisionPuts
	var current revisionPuts
	for response := range f.direct.Watch(ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(f.began+1)) {
		require.NoError(f.t, response.Err())
		for _, event := range response.Events {
			require.Equal(f.t, mvccpb.PUT, event.Type)
			if event.Kv.ModRevision != current.revision {
				current = revisionPuts{event.Kv.ModRevision, map[string]int64{}, map[string]int64{}}
				history = append(history, current)
			}

			f.decodePut(event.Kv, current)
		}

		if current.revision >= until {
			break
		}
	}

	return history
}

// decodePut adds a put to those of its revision, if it is a checkpoint or an operation.
func (f *faultyWrites) decodePut(kv *mvccpb.KeyValue, into revisionPuts) {
	f.t.Helper()
	if id, ok := strings.CutPrefix(string(kv.Key), operationsPrefix); ok {
		sequence, err := strconv.ParseInt(string(kv.Value), 10, 64)
		require.NoError(f.t, err)
		into.operations[id] = sequence

		return
	}

	if _, kind, id, err := f.store.session.Keys.Parse(string(kv.Key)); err == nil && kind == record.KindCheckpoint {
		checkpoint, err := record.ReadCheckpoint(f.group, id, kv)
		require.NoError(f.t, err)
		into.checkpoints[id] = checkpoint.Position.SequenceNumber()
	}
}

// overlappingWrites finds the checkpoints of which a client has two different writes in flight at the same time.
type overlappingWrites struct {
	mu       sync.Mutex
	inFlight map[string]map[string]int // the number of copies, by key and write ID
	keys     []string                  // of those checkpoints
	copies   int                       // of all writes
}

// onClient makes w observe the transactions of a client.
func (w *overlappingWrites) onClient(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if txn, ok := request.(*pb.TxnRequest); ok {
			writeIDs := checkpointsIn(txn)
			w.begin(writeIDs)
			defer w.end(writeIDs)
		}

		return invoke(ctx, method, request, reply, conn, options...)
	}))
}

func (w *overlappingWrites) begin(writeIDs map[string]string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, id := range writeIDs {
		if w.inFlight[key] == nil {
			w.inFlight[key] = map[string]int{}
		}

		w.copies++
		w.inFlight[key][id]++
		if len(w.inFlight[key]) > 1 {
			w.keys = append(w.keys, key)
		}
	}
}

func (w *overlappingWrites) end(writeIDs map[string]string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, id := range writeIDs {
		w.inFlight[key][id]--
		if w.inFlight[key][id] == 0 {
			delete(w.inFlight[key], id)
		}
	}
}

// checkpointsIn returns the write IDs of the checkpoints that a transaction may put, by key.
func checkpointsIn(txn *pb.TxnRequest) map[string]string {
	writeIDs := map[string]string{}
	for _, op := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		if put := op.GetRequestPut(); put != nil {
			if _, id, err := record.DecodeCheckpoint(put.GetValue()); err == nil {
				writeIDs[string(put.GetKey())] = id
			}
		}

		if nested := op.GetRequestTxn(); nested != nil {
			maps.Copy(writeIDs, checkpointsIn(nested))
		}
	}

	return writeIDs
}
