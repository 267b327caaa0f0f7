package etcdstore_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// In these tests, another owner moves the checkpoint forward, which sets the arbiter's floor. The SDKs do not close the
// reader of a lost partition, and that leftover reader must not move the checkpoint back.

// The rejection of one checkpoint does not clear the way for others that are in flight with it.
func TestArbiter_FormerOwnerCannotRewind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startFormerOwner()

		// The leftover reader writes four checkpoints concurrently.
		var writing sync.WaitGroup
		for n := range int64(4) {
			writing.Go(func() { assert.Error(t, a.tryCheckpoint(11+n)) })
		}
		writing.Wait()
		a.requireCheckpoint(floor)

		// The process claims the partition again, and its new reader is admitted.
		a.claimListed()
		a.listCheckpoints()
		require.NoError(t, a.tryOffset("11"))
	})
}

// Offsets have no order, so any of a former owner's may be below the floor.
func TestArbiter_FormerOwnerCannotRewindWithOnlyOffsets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startFormerOwner()

		// The leftover reader is rejected, and not only once.
		require.ErrorIs(t, a.tryOffset("11"), tenure.ErrOwnershipLost)
		require.ErrorIs(t, a.tryOffset("11"), tenure.ErrOwnershipLost)

		// A listing for another partition does not change that.
		a.listCheckpoints()
		require.ErrorIs(t, a.tryOffset("11"), tenure.ErrOwnershipLost)
		a.requireCheckpoint(floor)

		// After a claim and a listing, the same offset counts as a new reader's.
		a.claimListed()
		a.listCheckpoints()
		require.NoError(t, a.tryOffset("11"))
	})
}

// A claim alone starts no reader. Until the process lists the checkpoints, an offset is still the leftover reader's.
func TestArbiter_ClaimDoesNotAdmitReaderWithOnlyOffsets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startFormerOwner()

		// The process owns the partition again, but has not opened a new reader.
		a.claimListed()
		require.ErrorIs(t, a.tryOffset("11"), tenure.ErrOwnershipLost)
		require.ErrorIs(t, a.tryOffset("11"), tenure.ErrOwnershipLost)
		a.requireCheckpoint(floor)

		// In its next round, it opens one.
		a.claimListed()
		a.listCheckpoints()
		require.NoError(t, a.tryOffset("11"))
	})
}

// A Processor lists all checkpoints to open any partition. So a listing does not show where an open reader started.
func TestArbiter_ListingDoesNotAdmitOldReader(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	b := startProcessor(t, etcdtest.Shared(), "b")

	// The owner opens a reader, which has written nothing when the partition is stolen.
	first := a.claim()
	a.listCheckpoints()
	stolen := b.steal(first)
	b.checkpoint(100)

	// The former owner lists the checkpoints for another partition. Then its successor leaves.
	a.listCheckpoints()
	b.release(stolen)

	// Its reader did not start at the listed 100.
	require.ErrorIs(t, a.tryCheckpoint(20), tenure.ErrOwnershipLost)
	a.requireCheckpoint(100)
}

// The store retries a checkpoint whose claim has been replaced. The arbiter must judge it again first, because another
// owner may have come in between.
func TestArbiter_SlowCheckpointDoesNotOverwriteNewer(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	client := etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient)
	store, err := etcdstore.NewWithKeeper(client, harness.StartKeeper(t, client, 20*time.Second), nil)
	require.NoError(t, err)

	a := newProcessor(t, &processtest.Process{Store: store}, "a")
	b := startProcessor(t, etcdtest.Shared(), "b")
	first := a.claim()
	a.checkpoint(1)

	// The network delays checkpoint 2.
	deliver := a.delayCheckpoint(sent, 2)

	// Another owner steals the partition, advances it and leaves. The first one claims it again.
	stolen := b.steal(first)
	b.checkpoint(1000)
	b.release(stolen)
	a.claimWith(first.ETag)

	// The delayed checkpoint is rejected, and so is the next one of the same reader.
	require.ErrorIs(t, deliver(), tenure.ErrOwnershipLost)
	require.ErrorIs(t, a.tryCheckpoint(3), tenure.ErrOwnershipLost)
	b.requireCheckpoint(1000)

	// A reader that continues after the other owner's checkpoint is admitted.
	a.checkpoint(1001)
}

// A reader outlives the lease of its process, but only while no other owner has claimed the partition.
func TestArbiter_RejectsStaleReaderAfterLeaseLoss(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	b := startProcessor(t, etcdtest.Shared(), "b")
	first := a.claim()
	a.checkpoint(10)

	// The lease is lost. The store reclaims the partition, and the reader goes on.
	a.process.ReplaceLease(t)
	a.checkpoint(11)

	// Another owner steals the partition and advances it. Then the former owner's lease is lost again.
	b.steal(a.listOwnership()[0])
	b.checkpoint(50)
	a.process.ReplaceLease(t)

	// This time, the new lease does not bring the partition back.
	require.ErrorIs(t, a.tryCheckpoint(12), tenure.ErrOwnershipLost)
	require.NotEqual(t, first.ETag, a.listOwnership()[0].ETag)
	b.requireCheckpoint(50)
}

// Only an owner's new reader ends a floor. A former owner may do all that such a reader does, and stays rejected.
func TestArbiter_FloorStaysForFormerOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		b := f.start("b")

		// A successor comes and goes.
		stolen := b.steal(a.claim())
		b.checkpoint(floor)
		b.release(stolen)

		// The former owner lists the checkpoints after each rejection, but does not claim the partition.
		for range 10 {
			require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)
			a.listCheckpoints()
		}
	})
}

// What counts is whether the process owns the partition, not whether its store believes so.
func TestArbiter_FloorStaysForOwnerThatHasNotNoticedLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		b := f.start("b")
		first := a.claim()
		passFirstAudit()

		// A successor comes and goes before the next audit.
		stolen := b.steal(first)
		b.checkpoint(floor)
		b.release(stolen)

		// The former owner reopens its reader after each rejection, as an owner would.
		for range 3 {
			a.listCheckpoints()
			require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)
		}
	})
}

// A restarted sidecar does not know what its program has owned, so it treats the program as a former owner.
func TestArbiter_FloorStaysBehindSidecarWithoutClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		a.Inspected = etcdstore.OnAsGateway(a.process.Store, sdkstore.Options{UnknownReaders: true})
		b := f.start("b")

		// The successor has come and gone before the sidecar's first request.
		owned := b.claim()
		b.checkpoint(floor)
		b.relinquish(owned)

		// The leftover reader goes on, while the program lists the checkpoints for a lag metric.
		for n := range int64(10) {
			require.ErrorIs(t, a.tryCheckpoint(11+n), tenure.ErrOwnershipLost)
			a.listCheckpoints()
		}
	})
}

// Without a listing in between, a repeated checkpoint is a retry of the leftover reader, and no sign of a new one.
func TestArbiter_RejectsLeftoverReaderThatRetries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()

		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)
	})
}

// A rejection and a listing end the floor only if the next checkpoint is not past the rejected one. Otherwise any
// listing would let a leftover reader that ignores its rejection move the checkpoint back.
func TestArbiter_ListingDoesNotAdmitReaderThatIgnoresRejection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()

		// The leftover reader is rejected, but the program does not close it.
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)

		// The Processor lists the checkpoints to open another partition.
		a.listCheckpoints()

		// The next checkpoint continues from the rejected one, so nothing shows that the reader is new.
		require.ErrorIs(t, a.tryCheckpoint(12), tenure.ErrOwnershipLost)
		a.requireCheckpoint(floor)
	})
}

// Repeated rejections end a floor only to prevent a stall. While a new reader makes progress, they do not add up.
func TestArbiter_FloorStaysWhileNewReaderMakesProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)

		// In each round, a lag metric lists the checkpoints, and both the leftover reader and the new one write.
		for n := range int64(20) {
			a.listCheckpoints()
			require.ErrorIs(t, a.tryCheckpoint(12+n), tenure.ErrOwnershipLost)
			a.checkpoint(floor + 1 + n)
		}
	})
}

// If the hub refuses the stored offset, each new reader starts at the earliest event. A floor that stayed would stall
// the partition.
func TestArbiter_AdmitsReaderThatRestartsBelowFloor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()

		// The first checkpoint might be the leftover reader's.
		require.ErrorIs(t, a.tryCheckpoint(100), tenure.ErrOwnershipLost)

		// The program closes the reader and opens another one, which comes no further.
		a.claimListed()
		a.listCheckpoints()
		a.checkpoint(100)

		// The floor has ended.
		a.checkpoint(101)
		a.requireCheckpoint(101)
	})
}

// Once a reader has written, the arbiter ignores listings. A rejection must make them count again, or no later reader
// could start below the floor.
func TestArbiter_AdmitsReaderThatRestartsBelowFloorAfterProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()
		a.checkpoint(floor + 1)

		// The hub fails over, and the reader falls back to the earliest event.
		require.ErrorIs(t, a.tryCheckpoint(100), tenure.ErrOwnershipLost)

		// The program opens another reader, which starts there too.
		a.listCheckpoints()
		a.checkpoint(100)
		a.requireCheckpoint(100)
	})
}

// The floor ends only when a checkpoint below it is known to be stored. If that write times out, the floor must admit
// the same reader's next checkpoint.
func TestArbiter_AdmitsReaderBelowFloorAfterTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()

		// The floor rejects a reader, and the program opens another one.
		require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrOwnershipLost)
		a.listCheckpoints()

		// The new reader's first checkpoint is stored, but the response comes too late.
		a.link.Cut(etcdsim.ToClient)
		err := a.UpdateCheckpoint(within(t, 500*time.Millisecond), a.checkpointAt(tenure.At(11)))
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		a.link.Heal()

		// The reader goes on.
		a.checkpoint(12)
	})
}

// If the earliest events expire all the time, each new reader starts a little later than the rejected one. That must
// not stall the partition either.
func TestArbiter_AdmitsReaderThatRestartsLaterEachTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).startReturnedOwner()

		// These look like the checkpoints of one leftover reader.
		for n := range int64(5) {
			require.ErrorIs(t, a.tryCheckpoint(100+n), tenure.ErrOwnershipLost)
			a.listCheckpoints()
		}

		// But the partition makes no progress, so the floor ends.
		a.checkpoint(105)
	})
}

// floor is the checkpoint that the other owner leaves.
const floor = 5000

// startFormerOwner returns a processor whose reader was at event 10 when another owner stole the partition. That owner
// has advanced it to the floor, and released it.
func (f *fleet) startFormerOwner() *processor {
	f.t.Helper()
	a := f.start("a")
	b := f.start("b")

	first := a.claim()
	a.checkpoint(10)

	stolen := b.steal(first)
	b.checkpoint(floor)
	b.release(stolen)

	return a
}

// startReturnedOwner returns a processor that owns the partition for the second time, and has listed the checkpoints.
// In between, another owner has advanced the partition to the floor.
func (f *fleet) startReturnedOwner() *processor {
	f.t.Helper()
	a := f.start("a")
	b := f.start("b")

	stolen := b.steal(a.claim())
	b.checkpoint(floor)

	a.steal(stolen)
	a.listCheckpoints()

	return a
}

// delayCheckpoint starts a checkpoint, and holds its request. deliver sends it, and returns the checkpoint's result.
func (p *processor) delayCheckpoint(sent *network.TxnCounter, sequence int64) (deliver func() error) {
	held := make(chan struct{})
	delivered := make(chan struct{})
	sent.SetHooks(func(*pb.TxnRequest) {
		sent.SetHooks(nil, nil)
		close(held)
		<-delivered
	}, nil)

	// Otherwise the attempt might time out while it is held.
	p.process.Store.Session().Txn.AssumeSlow()

	written := inBackground(func() error { return p.tryCheckpoint(sequence) })
	<-held

	return func() error {
		close(delivered)
		return <-written
	}
}
