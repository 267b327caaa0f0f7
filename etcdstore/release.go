package etcdstore

import (
	"context"
	"fmt"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/timelimit"
)

// A release deletes the ownership record, on the condition that it is still the claim's. A late copy of the request
// therefore cannot delete the record of a later claim. There are two ways:
//
//   - Without a checkpoint, [Store.release] ends the claim and then sends the deletion.
//   - With a last checkpoint, the deletion is part of that checkpoint's transaction ([write.transaction]), so the next
//     owner cannot start before the checkpoint is stored. The write queues behind the claim's earlier checkpoints, and
//     the claim ends just before it is sent. Until its outcome is known (Claim.lastWrites), the store's other releases,
//     its audits, and its claims without an ETag leave the record alone, because they would fence the write off.
//
// In both cases the claim ends before the record is deleted, so its context is canceled before another owner can start.
// If the request fails, the claim still counts as released: a reclaim does not move its record to a new lease, and an
// audit deletes it.

// Release is like [Claim.Release], but releases many partitions in one request. It ignores partitions that now have
// other owners or that the owner has claimed again. It does not wait for releases with a final checkpoint that are
// still in flight.
func (s *Store) Release(ctx context.Context, owned ...*Claim) error {
	ctx, cancel := s.releaseContext(ctx)
	defer cancel()

	return s.release(ctx, owned...)
}

// releaseContext returns the context for a public call that releases partitions. It outlives ctx by up to 2 s. In a
// member's store it is ctx itself, because the member has its own limits. Each public call derives it once, and
// unexported functions take their context as it is.
func (s *Store) releaseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.session.IsManaged() {
		return ctx, func() {}
	}

	return timelimit.ForCleanup(ctx)
}

// release deletes the ownership records of claims.
func (s *Store) release(ctx context.Context, claims ...*Claim) error {
	ctx, leave, err := s.session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	var deletions []txn.Cond
	var released []*Claim

	s.mu.Lock()
	for _, claim := range claims {
		// The partition was lost, released or claimed again, so the record is not this claim's.
		known := s.entries[claim.key]
		if known == nil || known.claim != claim {
			continue
		}

		// A program often defers a plain Release, which may run while its last checkpoint is still in flight. If we deleted
		// the record first, etcd would reject that checkpoint.
		if claim.lastWrites > 0 {
			continue
		}

		claim.endAsReleased()
		s.beginRequest(claim.key)

		// After a reclaim, the record's revision is the entry's and no longer the claim's.
		deletions = append(deletions, txn.DeleteIf(claim.key, known.revision))
		released = append(released, claim)
	}

	s.mu.Unlock()

	results, err := s.session.CommitEach(ctx, "releases", deletions)

	s.mu.Lock()
	defer s.mu.Unlock()

	for i, claim := range released {
		result := results[i]
		if result.Err == nil && !result.Succeeded {
			s.noteLossInOutage(claim, result.Revision)
		}

		s.releaseCompleted(claim, result.Err != nil || s.mayComeFromEmptyEtcd(claim, result))
	}

	return err
}

// mayComeFromEmptyEtcd reports whether a release has found no record of the claim, at an earlier revision than the
// store has seen. If the store forgot the claim, its reclaim could not put the checkpoint back. If the response was
// merely slow, an audit finds that out. The caller must hold Store.mu.
func (s *Store) mayComeFromEmptyEtcd(claim *Claim, result txn.Result) bool {
	seen := max(claim.revision, claim.expected, s.session.HighestRevision())

	return !result.Succeeded && result.Revision < seen
}

// endAsReleased ends a claim before its release is sent, so that a reclaim does not restore it even if the request
// fails. The caller must hold Store.mu.
func (c *Claim) endAsReleased() {
	c.released = true
	c.reject(fmt.Errorf("%w: partition %.128q was released by its owner", tenure.ErrOwnershipLost, c.record.PartitionID))
}

// beginLastWrite registers a release with a checkpoint. The claim does not end yet, because the store would then reject
// its earlier checkpoints that are still queued. The caller must call endLastWrite afterwards.
func (s *Store) beginLastWrite(claim *Claim) {
	s.mu.Lock()
	defer s.mu.Unlock()

	claim.released = true
	claim.lastWrites++
	s.beginRequest(claim.key)
}

// endLastWrite completes a release with a checkpoint, whether that was written, rejected or never sent.
func (s *Store) endLastWrite(claim *Claim, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// If this write was withdrawn while another release of the claim is still queued, ending the claim would make the
	// store reject that one. So the last of them ends it.
	claim.lastWrites--
	if claim.lastWrites == 0 {
		claim.endAsReleased()
	}

	s.releaseCompleted(claim, failed)
}

// releaseCompleted handles the result of a release. The caller must hold Store.mu.
func (s *Store) releaseCompleted(claim *Claim, failed bool) {
	known := s.entries[claim.key]

	switch {
	case known.claim != claim:
		// The partition was lost or claimed again in the meantime, so the entry no longer describes this claim.
	case failed:
		// The record may still exist, and the lease would keep it alive for as long as the process runs.
		s.auditOn(known.term)
	default:
		known.claim = nil
	}

	s.endRequest(claim.key)
}
