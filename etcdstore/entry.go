package etcdstore

import (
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
//	owner               the record
//	nil                 does not belong to the store
//	a Claim             belongs to the store until the owner gives it up. The Claim may have ended after a lost
//	                    lease or a conflict, in which case its owner can claim the partition again
//	a given-up Claim    may still exist. A release or an audit deletes it
//	an ownerless Claim  has no owner ID, and remains until the partition is claimed or the lease is gone
type entry struct {
	owner *Claim // returned by the latest successful claim

	revision int64       // the record's ModRevision or, without an owner, the revision at which it was last seen
	term     *lease.Term // the term whose lease the record is attached to

	requests int // requests in flight that may change the record; audits skip it while there are any

	// late is the term under which a delayed copy of a claim may still be applied after the caller has stopped waiting.
	// That is only ruled out once the lease is gone, so the store keeps the entry until then.
	late *lease.Term
}

// replace stores the result of a successful claim. It ends the store's previous claim, because nothing else would. The
// caller must hold Store.mu.
func (k *entry) replace(o *Claim, revision int64, term *lease.Term) {
	if k.owner != nil {
		k.owner.reject(fmt.Errorf("%w: partition %.128q has been claimed again, by %.128q", tenure.ErrOwnershipLost,
			o.record.PartitionID, o.record.OwnerID))
	}

	k.owner = o
	k.revision = revision
	k.term = term
}

// mustStay reports whether the store must keep the record for its owner. k may be nil.
func (k *entry) mustStay() bool {
	return k != nil && k.owner != nil && !k.owner.givenUp && k.owner.record.OwnerID != ""
}

// revisionOnLease returns the ModRevision of the store's record, or 0 if there is none. k may be nil.
func (k *entry) revisionOnLease() int64 {
	if k == nil || k.owner == nil {
		return 0
	}

	return k.revision
}

// beginRequest registers a request that may change the record at key. The caller must hold Store.mu, and call
// endRequest afterwards.
func (s *Store) beginRequest(key string) {
	k := s.entries[key]
	if k == nil {
		k = &entry{}
		s.entries[key] = k
	}

	k.requests++
}

// endRequest undoes beginRequest. The caller must hold Store.mu.
func (s *Store) endRequest(key string) {
	s.entries[key].requests--
	s.forget(key)
}

// forget deletes an entry that is no longer needed. Partitions, such as files, may come and go for the lifetime of the
// process. The caller must hold Store.mu.
func (s *Store) forget(key string) {
	if k := s.entries[key]; k != nil && k.owner == nil && k.requests == 0 && k.late == nil {
		delete(s.entries, key)
	}
}

// observe updates the store with the ownership record and the checkpoint that were read at revision at. If the record
// no longer belongs to the store's claim, the claim ends. The caller must hold Store.mu.
func (s *Store) observe(key string, found, checkpoint *mvccpb.KeyValue, at int64) {
	k := s.entries[key]
	switch {
	case k == nil || k.owner == nil || found.GetModRevision() == k.revision:
	case k.revision > at:
		// The store has more recent information.
	default:
		o := k.owner
		why := k.owner.whyLost(found, checkpoint)

		// Package balancer logs it itself.
		if k.mustStay() && !s.session.IsManaged() {
			s.log(o, zap.WarnLevel, "partition lost", why)
		}

		o.reject(fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, why))
		k.owner = nil
		k.revision = at
		s.forget(key)
	}
}

// whyLost returns the reason a claim was lost, given the partition's current records. The caller must hold Store.mu.
func (o *Claim) whyLost(found, checkpoint *mvccpb.KeyValue) string {
	var next tenure.Ownership
	if found != nil {
		// Corrupt records are unowned.
		next, _ = record.ReadOwnership(o.record.Group, o.record.PartitionID, found)
	}

	if o.term.Err() != nil && !o.store.isOwn(found) {
		// The record may have expired, and any number of owners may have come and gone, so neither record is evidence
		// of an operator's action.
		if next.OwnerID != "" {
			return "the lease was lost, and the partition was taken by " + next.OwnerID
		}

		return "the lease was lost"
	}

	var before, after tenure.Checkpoint
	if o.expected > 0 {
		before.PartitionID = o.record.PartitionID
	}

	if checkpoint != nil {
		after, _ = record.ReadCheckpoint(o.record.Group, o.record.PartitionID, checkpoint)
	}

	if checkpoint.GetModRevision() == o.expected || after.OwnerID == next.OwnerID && next.OwnerID != "" {
		// It is unchanged, or only the next owner changed it.
		before = after
	}

	switch why := record.WhyTaken(o.record.OwnerID, before, after); {
	case why != "" && o.term.Err() == nil:
		return why
	case o.store.isOwn(found):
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
func (s *Store) log(o *Claim, level zapcore.Level, message, reason string) {
	if line := s.session.Log.Check(level, message); line != nil {
		s.session.Go(func() {
			line.Write(zap.Stringer("group", o.record.Group), zap.String("partition", o.record.PartitionID),
				zap.String("owner", o.record.OwnerID), zap.Int64("fencing_token", o.revision), zap.String("reason", reason))
		})
	}
}
