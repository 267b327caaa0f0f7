package etcdstore

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

// A delayed copy of a checkpoint never overwrites a newer one. The owner has not changed, so the copy passes the fence,
// and only the expected revision rejects it.
func TestCheckpoint_LateCopiesAreRejected(t *testing.T) {
	t.Parallel()
	cluster, reached := network.StartEtcd(t)

	t.Run("caller waits for the retry", func(t *testing.T) {
		t.Parallel()
		f := newLateCheckpoints(t, cluster, reached)
		f.checkpoint(1)

		// The network delays the first copy of checkpoint 2. Its retry succeeds, and the owner moves on.
		late, calls := f.checkpointWithDelayedCopy(2)
		late.loseConnection()
		require.Empty(t, calls.awaitFailures())
		f.checkpoint(3)
		late.requireRetriesApplied()

		// The first copy arrives, and must not move the checkpoint back.
		before := f.revisions()
		require.Zero(t, late.deliver())
		f.requireCheckpoint(3)
		require.Equal(t, before, f.revisions())
	})

	t.Run("caller gives up", func(t *testing.T) {
		t.Parallel()
		f := newLateCheckpoints(t, cluster, reached)
		f.checkpoint(1)

		// The network delays the first copy of checkpoint 2, and the caller stops waiting for it.
		late, calls := f.checkpointWithDelayedCopy(2)
		late.cancelCalls()
		failures := calls.awaitFailures()
		for _, id := range idsOf(f.claims) {
			require.ErrorIs(t, failures[id], tenure.ErrOutcomeUnknown, "partition %s", id)
		}

		// The store retries it nevertheless, before it sends the owner's next checkpoint.
		late.loseConnection()
		f.checkpoint(3)
		late.requireRetriesApplied()

		// The first copy arrives, and must not move the checkpoint back.
		before := f.revisions()
		require.Zero(t, late.deliver())
		f.requireCheckpoint(3)
		require.Equal(t, before, f.revisions())
	})

	// This is the control. It shows that the late copies of this network do harm unless a compare rejects them.
	t.Run("plain put moves back", func(t *testing.T) {
		t.Parallel()
		f := newLatePuts(t, cluster, reached)

		// The network delays a put of checkpoint 1. The caller gives up, and puts checkpoint 2.
		late := f.putWithDelay(1)
		late.cancelCalls()
		f.requireCallsCanceled()
		f.put(2)

		// The delayed put arrives, and overwrites the newer checkpoint of every partition.
		require.Equal(t, len(f.partitions), late.deliver())
		f.requireCheckpoint(1)
	})
}

// The checkpoints of a batch share one transaction, which keeps the compares of each. So a delayed copy of the batch
// changes nothing either.
func TestCheckpoint_LateBatchIsRejected(t *testing.T) {
	t.Parallel()

	// With more, the boundary of an HTTP/2 frame would split a record's ID, and the network would not recognize it.
	const partitions = 16
	cluster, reached := network.StartEtcd(t)
	n := newLateNetwork(t, cluster, reached)
	f := startWriterOn(t, n.route.Client, n.direct, partitions)
	require.Empty(t, f.checkpointInBatch(1))

	// The network delays the first copy of the batch at 2. Its retry succeeds, and the owner moves on.
	var calls *concurrentCheckpoints
	late := n.delay(partitions, []*Store{f.store}, func(context.Context) { calls = f.startBatch(f.claims, 2) })
	late.loseConnection()
	require.Empty(t, calls.awaitFailures())
	require.Empty(t, f.checkpointInBatch(3))
	_, before := sequences(t, f.direct, f.store, f.group)

	// The first copy arrives, and must not move any checkpoint back.
	require.Zero(t, late.deliver())
	numbers, after := sequences(t, f.direct, f.store, f.group)
	require.Equal(t, allAtSequence(idsOf(f.claims), 3), numbers)
	require.Equal(t, before, after)
}

// allAtSequence returns the result of [sequences] for partitions whose checkpoints all have the same sequence number.
func allAtSequence(partitions []string, sequence int64) map[string]int64 {
	numbers := map[string]int64{}
	for _, id := range partitions {
		numbers[id] = sequence
	}

	return numbers
}

// lateCheckpoints is an owner that writes the checkpoints of many partitions concurrently, over a [lateNetwork].
type lateCheckpoints struct {
	t       *testing.T
	network *lateNetwork
	group   tenure.Group
	stores  []*Store
	claims  []*Claim // of all stores
}

func newLateCheckpoints(t *testing.T, cluster *etcdtest.Cluster, reached *network.TxnCounter) *lateCheckpoints {
	t.Helper()
	n := newLateNetwork(t, cluster, reached)
	f := &lateCheckpoints{t: t, network: n, group: harness.Group(t)}

	// A store sends only writesInFlight requests without a response, so many late copies need many stores.
	for len(f.claims) < testkit.SoakTrials(t, lateCopies) {
		s := startStore(t, n.route.Client, harness.StartKeeper(t, n.direct, 10*time.Second))
		partitions := harness.Partitions(len(f.claims) + writesInFlight)[len(f.claims):]

		f.stores = append(f.stores, s)
		f.claims = append(f.claims, claimAll(t, s, f.group, "owner", partitions)...)
	}

	return f
}

// checkpoint writes a checkpoint of each partition, and requires that all are acknowledged.
func (f *lateCheckpoints) checkpoint(sequence int64) {
	f.t.Helper()
	require.Empty(f.t, checkpointEach(harness.Context(f.t), f.claims, sequence).awaitFailures())
}

// checkpointWithDelayedCopy starts a checkpoint of each partition, and returns when the network holds the first copies.
func (f *lateCheckpoints) checkpointWithDelayedCopy(sequence int64) (late *heldCopies, calls *concurrentCheckpoints) {
	f.t.Helper()
	late = f.network.delay(len(f.claims), f.stores, func(ctx context.Context) {
		calls = checkpointEach(ctx, f.claims, sequence)
	})

	return late, calls
}

// requireCheckpoint requires that the checkpoint of each partition is at a sequence number.
func (f *lateCheckpoints) requireCheckpoint(sequence int64) {
	f.t.Helper()
	numbers, _ := sequences(f.t, f.network.direct, f.stores[0], f.group)
	require.Equal(f.t, allAtSequence(idsOf(f.claims), sequence), numbers)
}

// revisions returns the ModRevisions of the checkpoints, by partition.
func (f *lateCheckpoints) revisions() map[string]int64 {
	f.t.Helper()
	_, revisions := sequences(f.t, f.network.direct, f.stores[0], f.group)
	return revisions
}

// latePuts is a client that puts the checkpoints of many partitions without any compare, over a [lateNetwork].
type latePuts struct {
	t          *testing.T
	network    *lateNetwork
	reader     *Store // only for its keys
	group      tenure.Group
	partitions []string

	// The delayed calls, and their errors in the order of partitions.
	calls sync.WaitGroup
	errs  []error
}

func newLatePuts(t *testing.T, cluster *etcdtest.Cluster, reached *network.TxnCounter) *latePuts {
	t.Helper()
	n := newLateNetwork(t, cluster, reached)

	return &latePuts{
		t:          t,
		network:    n,
		reader:     startStore(t, n.direct, nil),
		group:      harness.Group(t),
		partitions: harness.Partitions(testkit.SoakTrials(t, lateCopies)),
	}
}

// putWithDelay starts a put for each partition, and returns when the network holds them all.
func (f *latePuts) putWithDelay(sequence int64) *heldCopies {
	f.t.Helper()
	f.errs = make([]error, len(f.partitions))

	return f.network.delay(len(f.partitions), nil, func(ctx context.Context) {
		for i, id := range f.partitions {
			f.calls.Go(func() { _, f.errs[i] = f.network.route.Client.Txn(ctx).Then(f.putOp(id, sequence)).Commit() })
		}
	})
}

// requireCallsCanceled requires that each delayed call returns the error of its context.
func (f *latePuts) requireCallsCanceled() {
	f.t.Helper()
	f.calls.Wait()

	for _, err := range f.errs {
		require.ErrorIs(f.t, err, context.Canceled)
	}
}

// put puts a checkpoint for each partition, without a delay.
func (f *latePuts) put(sequence int64) {
	f.t.Helper()
	for _, id := range f.partitions {
		_, err := f.network.direct.Do(harness.Context(f.t), f.putOp(id, sequence))
		require.NoError(f.t, err)
	}
}

// putOp returns the put of a checkpoint, with an ID by which the network recognizes it.
func (f *latePuts) putOp(partition string, sequence int64) clientv3.Op {
	key := f.reader.session.Keys.Key(f.group, record.KindCheckpoint, partition)
	writeID := fmt.Sprintf("plain-%s-%d", partition, sequence)

	return clientv3.OpPut(key, string(record.EncodeCheckpoint(at(sequence), writeID)))
}

// requireCheckpoint requires that the checkpoint of each partition is at a sequence number.
func (f *latePuts) requireCheckpoint(sequence int64) {
	f.t.Helper()
	numbers, _ := sequences(f.t, f.network.direct, f.reader, f.group)
	require.Equal(f.t, allAtSequence(f.partitions, sequence), numbers)
}
