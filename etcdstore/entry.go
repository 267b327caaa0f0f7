package etcdstore

import (
	"cmp"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// entry is the store's view of the ownership record of a partition that it owns, has owned, or is claiming. All other
// state of the partition is in its [Claim]. Guarded by Store.mu.
//
//	claim               the record
//	nil                 does not belong to the store
//	a Claim             belongs to the store until the owner releases it. The Claim may have ended after a lost
//	                    lease, a conflict or a late renewal. Its owner can then claim the partition again
//	a released Claim    may still exist. A release or an audit deletes it
//	an ownerless Claim  has no owner ID, and remains until the partition is claimed or the lease is gone
//
// Any operation that finds a different record, such as a claim, a rejected checkpoint or an audit, calls
// [Store.observe], which ends the Claim.
type entry struct {
	claim *Claim // returned by the latest successful claim

	revision int64       // the record's ModRevision or, without a claim, the revision at which it was last seen
	term     *lease.Term // the term whose lease the record is attached to

	taken *mvccpb.KeyValue // another store's record that a listing has shown, or nil

	requests int // requests in flight that may change the record; audits skip it while there are any

	// late is the term under which a delayed copy of a claim may still be applied after the caller has stopped waiting.
	// That is only ruled out once the lease is gone, so the store keeps the entry until then.
	late *lease.Term
}

// replace stores the result of a successful claim. It ends the store's previous claim, because nothing else would. The
// caller must hold Store.mu.
func (e *entry) replace(claim *Claim, revision int64, term *lease.Term) {
	if e.claim != nil {
		e.claim.reject(fmt.Errorf("%w: partition %.128q has been claimed again, by %.128q", tenure.ErrOwnershipLost,
			claim.record.PartitionID, claim.record.OwnerID))
	}

	e.claim = claim
	e.revision = revision
	e.term = term
	e.taken = nil
}

// mustStay reports whether the store must keep the record for its owner. e may be nil.
func (e *entry) mustStay() bool {
	return e != nil && e.claim != nil && !e.claim.released && e.claim.record.OwnerID != ""
}

// isTaken reports whether a listing has shown that another store has replaced the record.
func (e *entry) isTaken() bool { return e.taken.GetModRevision() > e.revision }

// isOwned reports whether the record must stay, and has not been taken. e may be nil.
func (e *entry) isOwned() bool { return e.mustStay() && !e.isTaken() }

// whyTaken returns the reason that a taken partition was lost.
func (e *entry) whyTaken() string {
	// A record that is corrupt, or was relinquished, has no owner ID.
	next, _ := record.ReadOwnership(e.claim.record.Group, e.claim.record.PartitionID, e.taken)

	return "taken by " + cmp.Or(next.OwnerID, "another owner")
}

// keepsFor reports whether the store keeps a claim's partition for its owner, even if the claim has ended.
func (s *Store) keepsFor(claim *Claim) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	known := s.entries[claim.key]

	return known.isOwned() && known.claim.record.OwnerID == claim.record.OwnerID
}

// revisionOnLease returns the ModRevision of the store's record, or 0 if there is none. e may be nil.
func (e *entry) revisionOnLease() int64 {
	if e == nil || e.claim == nil {
		return 0
	}

	return e.revision
}

// beginRequest registers a request that may change the record at key. The caller must hold Store.mu, and call
// endRequest afterwards.
func (s *Store) beginRequest(key string) {
	known := s.entries[key]
	if known == nil {
		known = &entry{}
		s.entries[key] = known
	}

	known.requests++
}

// endRequest undoes beginRequest. The caller must hold Store.mu.
func (s *Store) endRequest(key string) {
	s.entries[key].requests--
	s.forget(key)
}

// forget deletes an entry that is no longer needed. Partitions, such as files, may come and go for the lifetime of the
// process. The caller must hold Store.mu.
func (s *Store) forget(key string) {
	known := s.entries[key]
	if known == nil {
		return
	}

	isNeeded := known.claim != nil || known.requests > 0 || known.late != nil
	if !isNeeded {
		delete(s.entries, key)
	}
}

// observe updates the store with the ownership record and the checkpoint that were read at revision at. If the record
// no longer belongs to the store's claim, the claim ends. The caller must hold Store.mu.
func (s *Store) observe(key string, found, checkpoint *mvccpb.KeyValue, at int64) {
	known := s.entries[key]
	if known == nil || known.claim == nil {
		return
	}

	if found.GetModRevision() == known.revision {
		return
	}

	// If the read was slow and the store has claimed the partition since, the read says nothing about that claim.
	if known.revision > at {
		return
	}

	claim := known.claim

	// If etcd was replaced by an empty one within a TTL, a checkpoint can find that out before the keeper does, and the
	// reclaim will need the claim. It was still valid when its checkpoint was written, so no earlier revision can show
	// that it is lost. If the read was merely slow, the next audit finds the same.
	isEmpty := found == nil && checkpoint == nil
	if at < claim.expected || (isEmpty && at < s.session.HighestRevision()) {
		return
	}

	// A Processor renews all its partitions in each round. Suppose that etcd stalls, the call times out, and etcd applies
	// it later. If we took the new records for orphans, the Processor would lose everything on a healthy lease. So the
	// store keeps the partition for its owner, as after a lost lease. An older record is no renewal, but the result of a
	// restore. Nor is the claim of a partition that the Processor has seen in other hands.
	//
	// Completing the renewal in the background instead would race with a relinquishment, the next round and Close. Nor
	// can a read replace each renewal, as behind the gateway: an overdue one must still be written, and the Go SDK's
	// tests of a checkpoint store require a new ETag from each.
	isLater := found.GetModRevision() > known.revision
	if isLater && known.isOwned() && s.isRenewalOf(claim, found) {
		known.revision = found.ModRevision
		claim.end(errRenewed)
		claim.reject(fmt.Errorf("%w: %w", tenure.ErrOwnershipLost, errRenewed))

		return
	}

	// A Processor's checkpoint has waited out an outage, and arrives before the reclaim. The record has merely expired
	// with its lease, so the reclaim decides whether the partition is lost.
	if expiry := known.term.Err(); expiry != nil && found == nil && claim.record.Processor {
		claim.end(expiry)
		claim.reject(fmt.Errorf("%w: the lease was lost", tenure.ErrOwnershipLost))

		return
	}

	why := claim.whyLost(found, checkpoint)

	// A member of package balancer logs the loss itself.
	if known.mustStay() && !s.session.IsManaged() {
		s.log(claim, zap.WarnLevel, "partition lost", why)
	}

	claim.reject(fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, why))

	// Without either record, nothing suggests a successor.
	succeededAt := at
	if isEmpty {
		succeededAt = 0
	}

	s.noteLossInOutage(claim, succeededAt)

	known.claim = nil
	known.revision = at
	s.forget(key)
}

// markTaken records which of the store's partitions a listing shows in other hands. A Processor closes those readers.
// If the lease expired before an audit has noticed too, the store would reclaim what its caller has given up.
//
// The claims do not end yet, because a listing lacks the checkpoints that tell why they were lost.
func (s *Store) markTaken(listed []*mvccpb.KeyValue) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, kv := range listed {
		known := s.entries[string(kv.Key)]
		isReplaced := known.mustStay() && kv.ModRevision > known.revision

		if isReplaced && !s.isOwn(kv) {
			known.taken = kv
		}
	}
}

// errRenewed ends a Processor's claim whose renewal the store has found in etcd, without a response to it.
var errRenewed = errors.New("the partition has been claimed again by its owner")

// isRenewalOf reports whether this store has written an ownership record for the same Processor as a claim's. kv may be
// nil.
func (s *Store) isRenewalOf(claim *Claim, kv *mvccpb.KeyValue) bool {
	if !claim.record.Processor || !s.isOwn(kv) {
		return false
	}

	// A record that the store has written is not corrupt.
	renewed, _ := record.ReadOwnership(claim.record.Group, claim.record.PartitionID, kv)

	return renewed.OwnerID == claim.record.OwnerID
}

// whyLost returns the reason a claim was lost, given the partition's current records. The caller must hold Store.mu.
func (c *Claim) whyLost(found, checkpoint *mvccpb.KeyValue) string {
	var next tenure.Ownership
	if found != nil {
		// Corrupt records are unowned.
		next, _ = record.ReadOwnership(c.record.Group, c.record.PartitionID, found)
	}

	if c.term.Err() != nil && !c.store.isOwn(found) {
		// The record may have expired, and any number of owners may have come and gone, so neither record is evidence
		// of an operator's action.
		if next.OwnerID != "" {
			return "the lease was lost, and the partition was taken by " + next.OwnerID
		}

		return "the lease was lost"
	}

	// An operator who takes a partition to reset or delete its checkpoint leaves a trace in that checkpoint. Of the
	// earlier checkpoint, it only matters whether there was one.
	var before, after tenure.Checkpoint
	if c.expected > 0 {
		before.PartitionID = c.record.PartitionID
	}

	if checkpoint != nil {
		after, _ = record.ReadCheckpoint(c.record.Group, c.record.PartitionID, checkpoint)
	}

	isUnchanged := checkpoint.GetModRevision() == c.expected
	isNextOwners := next.OwnerID != "" && after.OwnerID == next.OwnerID
	if isUnchanged || isNextOwners {
		before = after
	}

	why := record.DescribeReset(c.record.OwnerID, before, after)

	switch {
	case why != "" && c.term.Err() == nil:
		return why
	case c.store.isOwn(found):
		return "claimed again by " + next.OwnerID
	case next.OwnerID != "":
		return "taken by " + next.OwnerID
	}

	return "its record was deleted: an operator has released it by force, or the lease was revoked"
}

// isOwn reports whether an ownership record was written by a claim of this store. kv may be nil.
func (s *Store) isOwn(kv *mvccpb.KeyValue) bool {
	return kv != nil && s.session.IsOwn(record.ClaimID(kv))
}

// isOn reports whether a record is attached to a term's lease.
func isOn(term *lease.Term, kv *mvccpb.KeyValue) bool {
	return clientv3.LeaseID(kv.GetLease()) == term.ID()
}

// log logs a partition's change of state. It does so asynchronously, because the caller holds Store.mu.
func (s *Store) log(claim *Claim, level zapcore.Level, message, reason string) {
	if line := s.session.Log.Check(level, message); line != nil {
		s.session.Go(func() {
			line.Write(zap.Stringer("group", claim.record.Group), zap.String("partition", claim.record.PartitionID),
				zap.String("owner", claim.record.OwnerID), zap.Int64("fencing_token", claim.revision),
				zap.String("reason", reason))
		})
	}
}
