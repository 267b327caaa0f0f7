package etcdstore_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// A reset causes only one conflict. If an invalid checkpoint used it up, the reader's next one would undo the reset.
func TestUpdateCheckpoint_ValidatesBeforeFence(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")
	tool := processtest.Start(t, etcdtest.Shared(), nil).Store
	owned := a.claim()
	a.checkpoint(10)

	// A tool resets the checkpoint, and the store sees that with the next renewal.
	require.NoError(t, tool.SetCheckpoint(harness.Context(t), a.checkpointAt(tenure.At(5))))
	a.renew(owned)

	// The program passes a checkpoint without a position.
	err := a.UpdateCheckpoint(harness.Context(t), a.checkpointAt(tenure.Position{}))
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)

	// The reader still learns of the reset.
	require.ErrorIs(t, a.tryCheckpoint(11), tenure.ErrCheckpointConflict)
	a.requireCheckpoint(5)
}

// A record without an owner fences only former owners, to which it shows that there has been a successor.
func TestUpdateCheckpoint_RelinquishedPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		former := f.start("former")
		successor := f.start("successor")
		service := f.start("service")

		// The successor steals the partition and relinquishes it. Its process keeps running, so the record stays.
		stolen := successor.steal(former.claim())
		successor.relinquish(stolen)

		// The owner before it stays fenced.
		require.ErrorIs(t, former.tryCheckpoint(7), tenure.ErrOwnershipLost)

		// A process that has never owned the partition may set its position.
		service.checkpoint(8)
		service.requireCheckpoint(8)
	})
}

// etcdctl make-mirror copies an ownership without its lease. Such a record never expires, so it must fence nothing.
func TestUpdateCheckpoint_OwnershipWithoutLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		service := f.start("service")
		a.claim()

		// A put without a lease detaches the record from its lease.
		found, err := a.process.Client.Get(t.Context(), a.ownershipKey())
		require.NoError(t, err)
		_, err = a.process.Client.Put(t.Context(), a.ownershipKey(), string(found.Kvs[0].Value))
		require.NoError(t, err)

		// The partition is unowned, so any process may set its position.
		require.Empty(t, service.listOwnership()[0].OwnerID)
		service.checkpoint(7)
	})
}

// A long-lived service that never claims may replace a checkpoint that it has just listed, in either direction.
func TestUpdateCheckpoint_ReplacesListedCheckpointWithoutClaim(t *testing.T) {
	t.Parallel()
	for name, replacement := range map[string]int64{"back": 50, "forward": 101} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				service := f.start("service")
				consumer := f.start("consumer")

				// The service sets a start position.
				service.listCheckpoints()
				service.checkpoint(5)

				// A consumer comes and goes.
				owned := consumer.claim()
				consumer.checkpoint(100)
				consumer.release(owned)

				// The service has seen what it replaces.
				service.listCheckpoints()
				service.checkpoint(replacement)
			})
		})
	}
}

// A restore can bring back an earlier record of the same owner. If the store kept it like a late renewal, nothing would
// renew or delete it.
func TestUpdateCheckpoint_RestoredRecordIsNoRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")

		// etcd is restored to a snapshot from before the latest renewal.
		first := a.claim()
		snapshot := f.etcd.Snapshot()
		a.renew(first)
		f.etcd.Restore(snapshot)

		// The next checkpoint finds the earlier record, and the ownership ends.
		require.ErrorIs(t, a.tryCheckpoint(1), tenure.ErrOwnershipLost)

		// The store deletes the record, so that it blocks no other owner.
		pass(time.Minute)
		require.Empty(t, a.listOwnership())
	})
}

// The gateway's two reads of a single checkpoint validate their arguments, as the four calls do.
func TestReadCheckpoint_RejectsEmptyPartitionID(t *testing.T) {
	t.Parallel()
	a := startProcessor(t, etcdtest.Shared(), "a")

	_, _, err := a.ReadCheckpoint(harness.Context(t), a.group, "")
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)

	_, _, err = a.PeekCheckpoint(harness.Context(t), a.group, "")
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
}

// ErrOwnershipLost would make the only consumer close its reader.
func TestUpdateCheckpoint_TimeoutIsNoLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		owned := a.claim()

		// A renewal reaches etcd just before a checkpoint, which is rejected for that reason. The same call also gains a
		// partition whose checkpoint it has to rewrite, so it is still running at the checkpoint's deadline.
		other := a.checkpointAt(tenure.At(41))
		other.PartitionID = "1"
		other.State.Ahead = "41,0,1,958"
		require.NoError(t, a.process.Store.SetCheckpoint(t.Context(), other))

		a.link.Delay(100 * time.Millisecond)
		renewed := inBackground(func() error {
			_, err := a.ClaimOwnership(t.Context(), append(harness.Claims(a.group, "a", []string{"1"}), owned))
			return err
		})

		pass(10 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()

		err := a.UpdateCheckpoint(ctx, a.checkpointAt(tenure.At(1)))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, tenure.ErrOwnershipLost)
		require.NoError(t, <-renewed)
	})
}

// The store cannot tell a service that sets positions from a reader without a claim. One retry is enough.
func TestUpdateCheckpoint_ServiceSucceedsWithOneRetry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		service := f.start("service")
		service.listCheckpoints()

		for _, target := range []tenure.Position{tenure.At(500), tenure.AtOffset("-1"), tenure.AtOffset("-1")} {
			// A consumer comes and goes.
			a := f.start("a")
			a.claim()
			a.checkpoint(100)
			require.NoError(t, a.Close(t.Context()))

			set := func() error {
				service.listCheckpoints()
				return service.UpdateCheckpoint(t.Context(), service.checkpointAt(target))
			}

			if set() != nil {
				require.NoError(t, set())
			}
		}
	})
}

func TestListCheckpoints_OrdersHubsIfNoneResponds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		hub := "2026-01-01T00:00:00Z"
		a := f.start("a")
		a.Inspected = etcdstore.On(a.process.Store, sdkstore.Options{
			Generation: func(context.Context, tenure.Group) string { return hub },
		})
		a.listCheckpoints()

		// The hub stops responding. An earlier hub's checkpoint still does not count.
		hub = ""
		earlier := tenure.At(5000).WithGeneration("2025-01-01T00:00:00Z")
		require.NoError(t, f.start("c").UpdateCheckpoint(t.Context(), a.checkpointAt(earlier)))
		require.EqualValues(t, -1, a.listCheckpoints()[0].Position.SequenceNumber())

		// The hub is recreated, and B reads it.
		current := tenure.At(5000).WithGeneration("2026-06-01T00:00:00Z")
		require.NoError(t, f.start("b").UpdateCheckpoint(t.Context(), a.checkpointAt(current)))

		require.Equal(t, current, a.listCheckpoints()[0].Position)

		// A continues there, and its checkpoints are the new hub's too.
		a.claim()
		a.listCheckpoints()
		a.checkpoint(6000)
		require.Equal(t, current.Generation(), a.storedCheckpoint().Position.Generation())
	})
}
