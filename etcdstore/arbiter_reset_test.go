package etcdstore_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// In these tests, an operator sets the checkpoint, or the event hub is recreated. A reader from before that must not
// move the checkpoint forward, which would skip events. A new reader must be admitted.

// A reader may stay open while its partition is unowned. It learns of a reset from that time by one conflict.
func TestArbiter_ReportsResetOfUnownedPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startOwnerAfterReset()

		// The open reader would undo the reset.
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrCheckpointConflict)
		a.requireCheckpoint(2)

		// The program has been told, and continues after the reset.
		a.checkpoint(3)
	})
}

// A reader that starts at the listed checkpoint knows of the reset, and gets no conflict.
func TestArbiter_AdmitsNewReaderAfterReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startOwnerAfterReset()

		a.listCheckpoints()
		a.checkpoint(3)
	})
}

// A listing clears the conflict for the new reader. The ceiling then still stops the one from before the reset.
func TestArbiter_ListingDoesNotAdmitReaderFromBeforeReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startOwnerAfterReset()

		// The Processor opens a new reader, and leaves the old one open.
		a.listCheckpoints()

		// The old one would skip the events from 3 to 10.
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrCheckpointConflict)
		a.requireCheckpoint(2)
	})
}

// Without sequence numbers, no ceiling protects a reset. So a listing must not clear the conflict of an open reader.
func TestArbiter_ReportsResetToReaderWithOnlyOffsets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		operator := f.start("operator")

		// A reader without a claim stores only offsets.
		a.listCheckpoints()
		require.NoError(t, a.tryOffset("100"))

		// An operator resets the partition, and the program lists the checkpoints for a lag metric.
		operator.checkpoint(2)
		a.listCheckpoints()

		// The reader must not undo the reset.
		require.Error(t, a.tryOffset("101"))
		a.requireCheckpoint(2)
	})
}

// A checkpoint without a position is not a reset: a reader without a claim starts at its default position, as if there
// were none.
func TestArbiter_AdmitsReaderAfterCheckpointWithoutPosition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		tool := f.start("tool")
		empty := tenure.Checkpoint{Group: a.group, PartitionID: "0", EmptyOffset: true}
		require.NoError(t, tool.UpdateCheckpoint(t.Context(), empty))

		// The first listing is for another partition, and the second opens this one.
		a.listCheckpoints()
		a.listCheckpoints()

		a.checkpoint(7)
	})
}

// Sequence numbers start again in a recreated hub. A floor from the old hub would reject its first events.
func TestArbiter_AdmitsReaderOfRecreatedHub(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	recreateHub := a.identifyHub()

	// The processor has owned the partition, and its successor has come to event 100 of the first hub.
	a.release(a.claim())
	memberLeaves(t, etcdtest.Shared(), tenure.Checkpoint{Position: tenure.At(100).WithGeneration("first")})

	// The hub is recreated, so the next reader starts before its first event.
	recreateHub()
	a.claim()
	start := a.listCheckpoints()[0].Position
	require.Equal(t, int64(-1), start.SequenceNumber())
	require.Equal(t, "-1", start.Offset())

	// Its checkpoint is stored as one of the new hub.
	a.checkpoint(3)
	stored := a.listCheckpoints()[0].Position
	require.Equal(t, int64(3), stored.SequenceNumber())
	require.Equal(t, "second", stored.Generation())
}

// After a listing has revealed a new hub, checkpoints are stored as that hub's. One from a reader of the old hub would
// make the next reader skip the new hub's first events.
func TestArbiter_ListingOfNewHubDoesNotAdmitOldReader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		recreateHub := a.identifyHub()

		// A reader has come to event 40 of the first hub.
		a.claim()
		a.listCheckpoints()
		a.checkpoint(40)

		// The hub is recreated. The Processor opens a new reader, and leaves the old one open.
		recreateHub()
		a.listCheckpoints()

		// Only the new one is admitted.
		require.ErrorIs(t, a.tryCheckpoint(41), tenure.ErrCheckpointConflict)
		a.requireCheckpoint(40)
		a.checkpoint(3)
	})
}

// No claim fences a service that sets a start position. Still, a copy of its request must not overwrite a later
// checkpoint.
func TestArbiter_LateStartPositionsAreRejected(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	store, err := etcdstore.NewWithKeeper(etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient), nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.Background())) })

	service := newProcessor(t, &processtest.Process{Store: store}, "service")
	operator := startProcessor(t, etcdtest.Shared(), "operator")

	// The second round replaces the checkpoint that the first has left.
	for _, replaced := range []string{"no checkpoint", "a checkpoint"} {
		// A copy of the request overtakes it, and an operator corrects the position before the request itself arrives.
		copies := copyWrites(t, sent, func() error {
			return operator.process.Store.SetCheckpoint(harness.Context(t), operator.checkpointAt(tenure.At(5)))
		})
		require.ErrorIs(t, service.tryCheckpoint(1), tenure.ErrCheckpointConflict, replaced)

		// Another copy arrives after the call has returned. The correction stays.
		copies.deliverAgain()
		operator.requireCheckpoint(5)
	}
}

// startOwnerAfterReset returns a processor whose reader was at event 10 when it released the partition. An operator has
// then reset the checkpoint to 2, and the processor has claimed the partition again.
func (f *fleet) startOwnerAfterReset() *processor {
	f.t.Helper()
	a := f.start("a")
	operator := f.start("operator")

	first := a.claim()
	a.checkpoint(10)
	a.release(first)

	operator.checkpoint(2)
	a.claim()

	return a
}

// identifyHub gives a new processor a store that knows its hub as "first", and as "second" after recreate.
func (p *processor) identifyHub() (recreate func()) {
	hub := "first"
	p.Inspected = etcdstore.On(p.process.Store, sdkstore.Options{
		Generation: func(context.Context, tenure.Group) string { return hub },
	})

	return func() { hub = "second" }
}

// writeCopies are copies of the writes that a client has sent.
type writeCopies struct {
	t        *testing.T
	etcd     pb.KVClient
	requests []*pb.TxnRequest
}

// copyWrites makes a copy of each write reach etcd first. If etcd applies the copy, inBetween runs before the write.
func copyWrites(t *testing.T, sent *network.TxnCounter, inBetween func() error) *writeCopies {
	t.Helper()
	c := &writeCopies{t: t, etcd: pb.NewKVClient(etcdtest.NewClient(t, etcdtest.Shared()).ActiveConnection())}

	sent.SetHooks(func(request *pb.TxnRequest) {
		c.requests = append(c.requests, request)

		response, err := c.etcd.Txn(harness.Context(t), request)
		if assert.NoError(t, err) && response.Succeeded {
			assert.NoError(t, inBetween())
		}
	}, nil)

	return c
}

// deliverAgain sends etcd one more copy of each write.
func (c *writeCopies) deliverAgain() {
	c.t.Helper()
	require.NotEmpty(c.t, c.requests)

	for _, request := range c.requests {
		_, err := c.etcd.Txn(harness.Context(c.t), request)
		require.NoError(c.t, err)
	}
}
