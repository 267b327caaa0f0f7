package etcdstore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// These tests take the keeper's place and start each reclaim themselves, onto the lease of another keeper. That lets
// them choose what happens during it.

// A reclaim whose response was lost can be repeated. Its records stay in place throughout, so that no other owner can
// claim the partitions in between.
func TestReclaim_RetryAfterLostResponse(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)
	next := d.newTerm(t)

	// etcd moves the records, but the response is lost, and the attempt is canceled.
	d.holdResponses()
	reclaim := d.beginReclaimOnto(t, next)
	d.awaitApplied(t, len(won))
	require.ErrorIs(t, reclaim.giveUp(), tenure.ErrOutcomeUnknown)
	moved, err := d.direct.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	d.breakConnection()

	// An audit finds these records on the new lease, and must not take them for orphans. Then the reclaim is repeated.
	require.NoError(t, d.audit(harness.Context(t), next, auditRecords))
	require.NoError(t, d.reclaimOnto(harness.Context(t), next))
	requireKept(t, d.Store, d.group, idsOf(won)...)

	// The records were replaced, but never deleted.
	events := etcdEventsSince(t, d.direct, d.ownershipKey(""), moved.Header.Revision+1)
	require.NotEmpty(t, events)
	for _, event := range events {
		require.Equal(t, mvccpb.PUT, event.Type)
	}
}

// A reclaim that finds the record of its own earlier attempt must not conclude that the partition never had another
// owner. The old claim's checkpoint may be stale.
func TestReclaim_DropsStaleStateAfterLostResponse(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	d.stopAudits(t) // An audit would notice the deletion below, and leave nothing to reclaim.
	claim := d.own(t, "0")[0]
	require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(100)))
	next := d.newTerm(t)

	// The record disappears, as if it had expired. Another owner claims the partition, and releases it at 500.
	_, err := d.direct.Delete(harness.Context(t), d.ownershipKey("0"))
	require.NoError(t, err)
	other := claimAll(t, d.near, d.group, "other", []string{"0"})[0]
	require.NoError(t, other.ReleaseWithCheckpoint(harness.Context(t), at(500)))

	// A reclaim puts the record again, but the response is lost. The next attempt succeeds.
	d.holdResponses()
	reclaim := d.beginReclaimOnto(t, next)
	d.awaitApplied(t, 1)
	require.ErrorIs(t, reclaim.giveUp(), tenure.ErrOutcomeUnknown)
	d.breakConnection()
	require.NoError(t, d.reclaimOnto(harness.Context(t), next))

	// The old claim cannot move the checkpoint back, and a new one starts at the other owner's.
	requireLost(t, claim)
	requireClaimStartsAt(t, d.own(t, "0")[0], 500)
	require.Equal(t, map[string]int64{"0": 500}, d.positions(t))
}

// If the new lease is gone too, the reclaim fails, so that the keeper does not revoke the old one yet. The store keeps
// its partitions for the next attempt.
func TestReclaim_FailsOnRevokedLease(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)
	keeper := harness.StartKeeper(t, d.direct, 10*time.Second)

	// The new lease is revoked before the reclaim.
	revoked := trustedTerm(t, keeper)
	_, err := d.direct.Revoke(harness.Context(t), revoked.ID())
	require.NoError(t, err)
	require.ErrorIs(t, d.reclaimOnto(harness.Context(t), revoked), tenure.ErrLeaseGone)
	require.Len(t, kept(d.Store, d.group), len(won))

	// The keeper grants another lease, and the records move to that one.
	<-revoked.Done()
	require.NoError(t, d.reclaimOnto(harness.Context(t), trustedTerm(t, keeper)))
	requireKept(t, d.Store, d.group, idsOf(won)...)
}

// No copy of a claim can win on a lease that is gone, so failed reclaims leave no late copies to watch for.
func TestReclaim_FailuresLeakNoState(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)
	revoked := d.newTerm(t)
	_, err := d.direct.Revoke(harness.Context(t), revoked.ID())
	require.NoError(t, err)

	for range 20 {
		require.ErrorIs(t, d.reclaimOnto(harness.Context(t), revoked), tenure.ErrLeaseGone)
	}

	require.Empty(t, d.keysAwaitingLateCopies())
	require.Len(t, kept(d.Store, d.group), len(won))
}

// A reclaim waits for claims in flight. Otherwise one that wins on the old lease would be deleted with it.
func TestReclaim_IncludesClaimsInFlight(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)
	next := d.newTerm(t)

	// A claim wins on the old lease, and the network holds its response.
	d.holdResponses()
	claim := d.beginClaim(t, []string{"more"}, nil)
	d.awaitApplied(t, 1)

	// The reclaim begins before the response arrives.
	reclaim := d.beginReclaimOnto(t, next)
	require.Eventually(t, d.session.IsReclaiming, harness.Timeout, time.Millisecond)
	d.deliverHeld()
	require.NoError(t, claim.wait())
	require.Len(t, claim.won, 1)
	require.NoError(t, reclaim.wait())

	// That claim's record has moved too.
	requireKept(t, d.Store, d.group, append(idsOf(won), "more")...)
	found, err := d.direct.Get(harness.Context(t), d.ownershipKey("more"))
	require.NoError(t, err)
	require.Equal(t, int64(next.ID()), found.Kvs[0].Lease)
}

// A reclaim that waits for claims in flight honors its context: the keeper may be closing, or may have lost the next
// lease as well.
func TestReclaim_HonorsContextWhileWaiting(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)
	next := d.newTerm(t)

	// The network holds the response to a claim.
	d.holdResponses()
	claim := d.beginClaim(t, []string{"more"}, nil)
	d.awaitApplied(t, 1)

	// The reclaim times out while it waits for that claim.
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, d.reclaimOnto(ctx, next), context.DeadlineExceeded)

	// It has left nothing locked. The claim completes, and so does the next reclaim.
	d.deliverHeld()
	require.NoError(t, claim.wait())
	require.NoError(t, d.reclaimOnto(harness.Context(t), next))
	requireKept(t, d.Store, d.group, append(idsOf(won), "more")...)
}

// A reclaim recreates missing records, including those that a release has just deleted. The released partitions must
// still end up unowned.
func TestRelease_OvertakesReclaimRequest(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)

	// A reclaim is about to send its request.
	request := stallNextRequest(t, d.sent)
	reclaim := d.beginReclaimOnto(t, d.newTerm(t))
	request.await()

	// The release of five partitions gets to etcd first.
	require.NoError(t, d.Release(harness.Context(t), won[:5]...))
	request.resume()
	require.NoError(t, reclaim.wait())

	// An audit deletes the five records again.
	awaitOwnerships(t, d.near, d.group, len(won)-5)
	requireKept(t, d.Store, d.group, idsOf(won[5:])...)
}

// A release cannot delete records that a reclaim has replaced without the store knowing yet. The released partitions
// must still end up unowned.
func TestRelease_OvertakesReclaimResponse(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)

	// etcd has moved the records, but the store has not seen the response.
	response := stallNextResponse(t, d.sent)
	reclaim := d.beginReclaimOnto(t, d.newTerm(t))
	response.await()

	// The release of five partitions compares their old revisions, and deletes nothing.
	require.NoError(t, d.Release(harness.Context(t), won[:5]...))
	response.resume()
	require.NoError(t, reclaim.wait())

	// An audit deletes the five records.
	awaitOwnerships(t, d.near, d.group, len(won)-5)
	requireKept(t, d.Store, d.group, idsOf(won[5:])...)
}

// Releasing the original claims frees the partitions, however often their records have moved. Otherwise they would stay
// owned by a consumer that has stopped.
func TestRelease_AfterTwoReclaims(t *testing.T) {
	t.Parallel()
	d, won := startReclaimingStore(t)

	for range 2 {
		require.NoError(t, d.reclaimOnto(harness.Context(t), d.newTerm(t)))
	}
	requireKept(t, d.Store, d.group, idsOf(won)...)

	// The claims have ended, so a last checkpoint is rejected.
	require.ErrorIs(t, won[0].ReleaseWithCheckpoint(harness.Context(t), at(1)), tenure.ErrOwnershipLost)
	require.NoError(t, d.Release(harness.Context(t), won...))

	// All partitions are unowned, and nothing was written.
	awaitOwnerships(t, d.near, d.group, 0)
	requireKept(t, d.Store, d.group)
	require.Empty(t, d.positions(t))
}

// startReclaimingStore starts a store that owns 20 partitions, and returns their claims.
func startReclaimingStore(t *testing.T) (*distant, []*Claim) {
	t.Helper()
	d := startDistant(t)

	// The store's own lease stays valid, so its periodic audits would find that the records have left it.
	d.stopAudits(t)

	return d, d.own(t, harness.Partitions(20)...)
}

// stopAudits keeps the store from auditing its own lease. It must precede the first claim.
func (d *distant) stopAudits(t *testing.T) {
	t.Helper()
	term := trustedTerm(t, d.session.Keeper)

	d.mu.Lock()
	defer d.mu.Unlock()

	d.audited = term
}

// newTerm returns the term of a new lease.
func (d *distant) newTerm(t *testing.T) *lease.Term {
	t.Helper()
	return trustedTerm(t, harness.StartKeeper(t, d.direct, 10*time.Second))
}

// reclaimOnto moves the store's records to a term's lease, as the keeper does after an outage.
func (d *distant) reclaimOnto(ctx context.Context, term *lease.Term) error {
	return d.reclaim(ctx, term, tenure.ErrUnreachable)
}

// beginReclaimOnto starts reclaimOnto.
func (d *distant) beginReclaimOnto(t *testing.T, term *lease.Term) *callInFlight {
	t.Helper()
	return beginCall(t, func(ctx context.Context) error { return d.reclaimOnto(ctx, term) })
}

// keysAwaitingLateCopies returns the ownership keys for which the store expects that a late claim may still win.
func (d *distant) keysAwaitingLateCopies() (keys []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for key, known := range d.entries {
		if known.late != nil {
			keys = append(keys, key)
		}
	}

	return keys
}
