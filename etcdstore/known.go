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

// known is what the store knows about the ownership record of a partition that it has, had, or is claiming. Nothing
// else in the store knows more, except for the [Claim] itself. Guarded by Store.mu.
//
//	owner                    the record
//	nil                      is not the store's
//	an Ownership             is the store's, and stays until the owner gives it up. The Ownership may have ended, after a
//	                         lost lease or a conflict: its owner can then claim the partition again
//	 … that was given up     may still exist. A release or an audit deletes it
//	 … without an owner id   names nobody, and stays until somebody claims the partition, or the lease ends
type known struct {
	owner *Claim // that the latest successful claim has returned

	revision int64       // the record's ModRevision, or if there is no owner, when the store has last heard of the record
	term     *lease.Term // whose lease it is on

	requests int // in flight, that may change the record. Until then, an audit must not judge it

	// late is the term under which a copy of a claim may still be applied, after the caller has stopped waiting. Only the
	// end of the lease proves that no copy is left, so the store remembers the partition until then.
	late *lease.Term
}

// replace notes a record that a claim has put for an ownership. The ownership that the store had before ends, because
// nothing would end it later. The caller must hold Store.mu.
func (k *known) replace(o *Claim, revision int64, term *lease.Term) {
	if k.owner != nil {
		k.owner.reject(fmt.Errorf("%w: partition %.128q has been claimed again, by %.128q", tenure.ErrOwnershipLost,
			o.record.PartitionID, o.record.OwnerID))
	}
	k.owner, k.revision, k.term = o, revision, term
}

// mustStay reports whether the store must keep the record for its owner. k may be nil.
func (k *known) mustStay() bool {
	return k != nil && k.owner != nil && !k.owner.givenUp && k.owner.record.OwnerID != ""
}

// revisionOnLease returns the ModRevision of the store's record, or 0 if there is none. k may be nil.
func (k *known) revisionOnLease() int64 {
	if k == nil || k.owner == nil {
		return 0
	}
	return k.revision
}

// beginRequest registers a request that may change the record at key. The caller must hold Store.mu, and call
// endRequest afterwards.
func (s *Store) beginRequest(key string) {
	k := s.known[key]
	if k == nil {
		k = &known{}
		s.known[key] = k
	}
	k.requests++
}

// endRequest ends what beginRequest has begun. The caller must hold Store.mu.
func (s *Store) endRequest(key string) {
	s.known[key].requests--
	s.forget(key)
}

// forget removes what the store no longer needs to know. Partitions may come and go for as long as the process lives,
// as files do. The caller must hold Store.mu.
func (s *Store) forget(key string) {
	if k := s.known[key]; k != nil && k.owner == nil && k.requests == 0 && k.late == nil {
		delete(s.known, key)
	}
}

// observe tells the store what the record at key was at a revision of etcd, and the partition's checkpoint. If the
// record is no longer that of the store's ownership, the ownership ends. The caller must hold Store.mu.
func (s *Store) observe(key string, found, checkpoint *mvccpb.KeyValue, at int64) {
	k := s.known[key]
	switch {
	case k == nil || k.owner == nil || found.GetModRevision() == k.revision:
	case k.revision > at: // The store has learned more since.
	default:
		o, why := k.owner, k.owner.whyLost(found, checkpoint)
		if k.mustStay() && !s.session.AuditsOnRequest { // Package balancer logs it itself.
			s.log(o, zap.WarnLevel, "partition lost", why)
		}
		o.reject(fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, why))
		k.owner, k.revision = nil, at
		s.forget(key)
	}
}

// whyLost returns what has ended an ownership, given the partition's records after that. The caller must hold Store.mu.
func (o *Claim) whyLost(found, checkpoint *mvccpb.KeyValue) string {
	var next tenure.Ownership
	if found != nil {
		next, _ = record.ReadOwnership(o.record.Group, o.record.PartitionID, found) // Corrupt records are unowned.
	}
	if o.term.Err() != nil && !o.store.isOwn(found) {
		// The record may have expired, and any number of owners may have come and gone. So neither record proves that an
		// operator has done anything.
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
		before = after // Nobody has changed it, or only the next owner.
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

// isOn reports whether a record is on a term's lease.
func isOn(term *lease.Term, kv *mvccpb.KeyValue) bool {
	return clientv3.LeaseID(kv.GetLease()) == term.ID()
}

// log logs a change of a partition, in the background, because the caller holds Store.mu.
func (s *Store) log(o *Claim, level zapcore.Level, message, reason string) {
	if line := s.session.Log.Check(level, message); line != nil {
		s.session.Go(func() {
			line.Write(zap.Stringer("group", o.record.Group), zap.String("partition", o.record.PartitionID),
				zap.String("owner", o.record.OwnerID), zap.Int64("fencing_token", o.revision), zap.String("reason", reason))
		})
	}
}
