package etcdstore_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
)

// A listing may start under one lease and return under the next. The Processor can still renew what it has listed.
func TestClaimOwnership_RenewsListingFromBeforeLeaseLoss(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	keeper := harness.StartKeeper(t, client, 10*time.Second) // It must outlast the shutdown of etcd.
	store, err := etcdstore.NewWithKeeper(client, keeper, nil)
	require.NoError(t, err)

	a := newProcessor(t, &processtest.Process{Store: store}, "a")
	a.claim()
	term, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)

	// etcd stops, and a listing starts while the lease is still trusted.
	cluster.Node(0).Stop()
	require.NoError(t, term.Err())
	listing := inBackground(func() []tenure.Ownership {
		listed, _ := a.ListOwnership(harness.Context(t), a.group)
		return listed
	})

	// etcd returns only after the lease is lost.
	<-term.Done()
	cluster.Node(0).Restart()

	listed := <-listing
	require.Len(t, listed, 1)
	a.claimWith(listed[0].ETag)
}

// After a restore, the Processor's listing is right and the store's memory is not, so etcd must decide the claim.
func TestClaimOwnership_RenewsRestoredRecord(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		first := a.claim()
		snapshot := f.etcd.Snapshot()
		a.renew(first)

		// etcd is restored so quickly that the lease survives. The record is the one from before the renewal.
		f.etcd.Restore(snapshot)
		require.Equal(t, first.ETag, a.listOwnership()[0].ETag)

		// The next round renews that record, and the reader goes on.
		a.claimListed()
		a.checkpoint(1)
	})
}

// A short stall of etcd, as in a leader election, does not endanger the lease. It must not cost the partitions either,
// although it outlasts the timeout of a renewal.
func TestClaimOwnership_RenewalThatTimesOutKeepsPartitions(t *testing.T) {
	t.Parallel()
	for name, direction := range map[string]etcdsim.Direction{"request": etcdsim.ToServer, "response": etcdsim.ToClient} {
		t.Run("late "+name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a := newFleet(t).start("a")
				owned, err := a.ClaimOwnership(t.Context(), harness.Claims(a.group, "a", harness.Partitions(32)))
				require.NoError(t, err)
				a.checkpoint(1)

				// The network stalls for 1.5 s. The call returns at its deadline, and etcd applies the renewal nevertheless.
				a.link.Cut(direction)
				_, err = a.ClaimOwnership(within(t, time.Second), owned)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				pass(500 * time.Millisecond)
				a.link.Heal()

				// The readers go on, and no audit deletes the records.
				a.checkpoint(2)
				pass(10 * time.Second)
				listed := a.listOwnership()
				require.Len(t, listed, 32)

				// The next round renews them.
				renewed, err := a.ClaimOwnership(t.Context(), listed)
				require.NoError(t, err)
				require.Len(t, renewed, 32)
			})
		})
	}
}

// A Processor may list its ownership before etcd applies a late renewal, and claim it afterwards. That claim wins.
func TestClaimOwnership_RenewsWithETagFromBeforeLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		owned := a.claim()

		a.renewLate(owned)

		a.renew(owned)
	})
}

// If the Go SDK's Run is canceled during a renewal, it relinquishes with the ETags of the previous round. That works
// even if etcd has applied the renewal.
func TestClaimOwnership_RelinquishesAfterLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newFleet(t).start("a")
		owned := a.claim()

		a.renewLate(owned)

		a.relinquish(owned)
		require.Empty(t, a.listOwnership()[0].OwnerID)
	})
}

// A checkpoint may find a late renewal while the Processor's next claim is in flight. Both must succeed.
func TestClaimOwnership_WinsAlthoughCheckpointFindsLateRenewal(t *testing.T) {
	t.Parallel()
	for name, owner := range map[string]string{"renewal": "a", "relinquishment": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a := newFleet(t).start("a")
				owned := a.claim()
				passFirstAudit()

				// A round trip takes 100 ms. The renewal reaches etcd, but its response takes too long.
				a.link.Delay(50 * time.Millisecond)
				_, err := a.ClaimOwnership(within(t, 75*time.Millisecond), []tenure.Ownership{owned})
				require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				pass(50 * time.Millisecond)

				// etcd rejects the first attempt at a checkpoint, because the renewal has changed the record.
				written := inBackground(func() error { return a.tryCheckpoint(1) })
				pass(160 * time.Millisecond)

				// The next claim is sent during the checkpoint's second round trip.
				owned.OwnerID = owner
				won, err := a.ClaimOwnership(t.Context(), []tenure.Ownership{owned})

				require.NoError(t, <-written)
				require.NoError(t, err)
				require.Len(t, won, 1)
			})
		})
	}
}

// The store keeps a partition after a late renewal. If the Processor then hangs, the others must still see it age.
func TestListOwnership_AgesAfterLateRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		b := f.start("b")

		// An hour after the first claim, one renewal returns, and the next one is applied late.
		a.claim()
		pass(time.Hour)
		a.claimListed()
		a.renewLate(a.listOwnership()[0])

		// The Processor hangs. The age counts from the last renewal that has returned.
		pass(2 * time.Minute)
		require.InDelta(t, 120, time.Since(b.listOwnership()[0].LastModifiedTime).Seconds(), 10)
	})
}

// renewLate sends a renewal that etcd applies only after the call has timed out.
func (p *processor) renewLate(own tenure.Ownership) {
	p.t.Helper()

	p.link.Cut(etcdsim.ToServer)
	_, err := p.ClaimOwnership(within(p.t, time.Second), []tenure.Ownership{own})
	require.ErrorIs(p.t, err, tenure.ErrOutcomeUnknown)

	p.link.Heal()
	pass(100 * time.Millisecond)
	require.NotEqual(p.t, own.ETag, p.listOwnership()[0].ETag, "etcd has not applied the renewal")
}
