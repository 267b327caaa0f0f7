package etcdstore_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Processors ignore the list of events that were handled ahead of a checkpoint's position. If it stayed, a Processor
// could repeat a key's older event and stop, and the next owner would skip the newer one.
func TestClaimOwnership_ClearsAheadList(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")

	// The previous owner has handled events ahead of 41.
	last := tenure.Checkpoint{Position: tenure.At(41), State: tenure.CheckpointState{Ahead: "41,0,1,958"}}
	memberLeaves(t, etcdtest.Shared(), last)

	// The store removes the list before the Processor starts.
	owned := a.claim()
	cleared := a.storedCheckpoint()
	require.EqualValues(t, 41, cleared.Position.SequenceNumber())
	require.Empty(t, cleared.State.Ahead)

	// A renewal does not write the checkpoint again.
	a.renew(owned)
	require.Equal(t, cleared, a.storedCheckpoint())

	// The store's own write causes no conflict for the reader.
	a.checkpoint(42)
}

// A claim without an ETag wins if there is no record, even if the store believes that it still owns the partition.
func TestClaimOwnership_ClaimsOwnDeletedRecord(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		a.claim()

		// An operator deletes the ownership.
		_, err := a.process.Client.Delete(t.Context(), a.ownershipKey())
		require.NoError(t, err)

		// Before any audit notices that, the Processor claims the partition as an unowned one.
		a.claim()
		a.checkpoint(1)
	})
}

// Two consumers that share a store are not fenced against each other, because it cannot tell their checkpoints apart.
// The store warns about that, and about nothing that merely resembles it.
func TestClaimOwnership_ReportsSecondOwnerID(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		f := newFleet(t)
		f.log = zap.New(core)
		a := f.start("a")

		// One consumer renews, relinquishes and claims again.
		renewed := a.renew(a.claim())
		a.relinquish(renewed)
		a.claimListed()

		// Another one uses the store for another group. None of this deserves a warning.
		a.shareStore("c", tenure.NewGroup("orders", "other")).claim()
		synctest.Wait()
		require.Zero(t, logs.Len())

		// A second consumer claims in the first one's group.
		a.shareStore("b", a.group).claimListed()
		synctest.Wait()

		warnings := logs.FilterMessageSnippet("several owners share a checkpoint store").All()
		require.Len(t, warnings, 1)
		require.Equal(t, []any{"a", "b"}, warnings[0].ContextMap()["owners"])
	})
}

// After a lost lease, the store reclaims a partition under a new ETag. Until its next round the SDK knows only the old
// one, and must be able to relinquish with it.
func TestClaimOwnership_RelinquishesAfterReclaim(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	owned := a.claim()

	a.process.ReplaceLease(t)

	a.relinquish(owned)
	require.Empty(t, a.listOwnership()[0].OwnerID)
}

// The ETag from before a lost lease relinquishes the partition even if the store has claimed it twice since.
func TestClaimOwnership_RelinquishesAfterReclaimAndCheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		owned := a.claim()

		// The lease is lost, and the store reclaims the partition on a new one.
		f.etcd.Revoke(f.etcd.LeaseOf(a.ownershipKey()))
		pass(5 * time.Second)

		// The last checkpoint makes the store claim the partition again, with an ETag that the consumer never sees.
		a.checkpoint(10)

		// The consumer stops.
		a.relinquish(owned)
		require.Empty(t, a.listOwnership()[0].OwnerID)
	})
}

// A Processor relinquishes only once, when it stops. If that fails and the store did nothing more, the partition would
// stay owned for as long as the process runs.
func TestClaimOwnership_FailedRelinquishIsReleasedLater(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	a := startProcessor(t, etcd.Endpoints(), "a")
	owned := a.claim()

	// The Processor stops while etcd is out of space, and rejects puts.
	etcd.FillUp(t)
	_, err := a.tryRelinquish(within(t, 300*time.Millisecond), owned)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	// etcd recovers, and the partition becomes unowned without another claim.
	etcd.FreeSpace(t)
	require.Eventually(t, func() bool {
		listed, err := a.ListOwnership(harness.Context(t), a.group)
		return err == nil && (len(listed) == 0 || listed[0].OwnerID == "")
	}, harness.Timeout, 10*time.Millisecond)
}

// A Processor may relinquish with the context whose cancellation has stopped it. The store then releases the partition.
func TestClaimOwnership_RelinquishOutlivesCanceledContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		owned := a.claim()

		canceled, cancel := context.WithCancel(t.Context())
		cancel()

		// The Processor has stopped, and ignores the result.
		_, _ = a.tryRelinquish(canceled, owned)
		require.Empty(t, a.listOwnership())

		// The program runs it again, and the same store claims the partition as an unowned one.
		a.claim()
	})
}

// Only a context that is already done when the call starts gets extra time. A deadline that passes during it holds.
func TestClaimOwnership_RelinquishReturnsAtDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		owned := a.claim()

		began := time.Now()
		_, err := a.tryRelinquish(within(t, time.Microsecond), owned)

		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, time.Microsecond, time.Since(began))
	})
}

// shareStore returns another consumer of the same process, which uses the same checkpoint store.
func (p *processor) shareStore(name string, group tenure.Group) *processor {
	other := *p
	other.name = name
	other.group = group

	return &other
}

// An error of ClaimOwnership stops the Go SDK's Processor for good.
func TestClaimOwnership_LossBeforeGrantIsNoError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a, b := f.start("a"), f.start("b")

		// A member has left a list of events that it handled ahead, which the next claim must remove.
		left := a.checkpointAt(tenure.At(41))
		left.State.Ahead = "41,0,1,958"
		require.NoError(t, f.start("member").process.Store.SetCheckpoint(t.Context(), left))

		// A wins the partition, but B takes it before that write.
		var won []tenure.Ownership
		a.link.Delay(20 * time.Millisecond)
		result := inBackground(func() (err error) {
			won, err = a.ClaimOwnership(t.Context(), harness.Claims(a.group, "a", []string{"0"}))
			return err
		})

		pass(30 * time.Millisecond)
		b.steal(b.listOwnership()[0])

		require.NoError(t, <-result)
		require.Empty(t, won)
	})
}

func TestListOwnership_HasOwnPartitionsAfterOutage(t *testing.T) {
	t.Parallel()

	for second := range 10 {
		synctest.Test(t, func(t *testing.T) {
			a := newFleet(t).start("a")
			a.claim()

			// The listing begins at some time before the lease expires, and ends after that.
			a.link.Refuse()
			time.AfterFunc(20*time.Second, a.link.Heal)
			pass(time.Duration(second) * time.Second)

			require.Len(t, a.listOwnership(), 1)
		})
	}
}

func TestClaimOwnership_LostPartitionStaysLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a, b := f.start("a"), f.start("b")
		owned := a.claim()
		a.listCheckpoints()
		a.checkpoint(10)

		// A loses its lease, and learns afterwards that B owns the partition.
		a.link.Refuse()
		pass(15 * time.Second)
		b.claim()
		b.checkpoint(5000)
		a.link.Heal()

		won, err := a.ClaimOwnership(t.Context(), []tenure.Ownership{owned})
		require.NoError(t, err)
		require.Empty(t, won)

		// B leaves. A leftover reader of A cannot move its checkpoint back, even after a listing.
		require.NoError(t, b.Close(t.Context()))
		require.Error(t, a.tryCheckpoint(11))
		a.listCheckpoints()
		require.Error(t, a.tryCheckpoint(11))

		// Nor does A's store claim the partition by itself.
		pass(time.Minute)
		require.Empty(t, a.listOwnership())
	})
}
