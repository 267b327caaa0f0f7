package etcdstore

import (
	"context"
	"fmt"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/timelimit"
	"github.com/tenure-go/tenure/internal/txn"
)

// Release is like [Claim.Release], but releases many partitions in one request. It ignores partitions that now have
// other owners or that the owner has claimed again. It does not wait for releases with a final checkpoint that are
// still in flight.
func (s *Store) Release(ctx context.Context, owned ...*Claim) error {
	ctx, cancel := s.releaseContext(ctx)
	defer cancel()

	return s.release(ctx, owned...)
}

// releaseContext returns the context for a public call that releases partitions. It outlives ctx, unless a member
// limits the call itself; see the session's Manage method. Each public call derives it once, and unexported
// functions take their context as it is.
func (s *Store) releaseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.session.IsManaged() {
		return ctx, func() {}
	}

	return timelimit.ForCleanup(ctx)
}

// release deletes the ownership records of claims.
func (s *Store) release(ctx context.Context, owned ...*Claim) error {
	ctx, leave, err := s.session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	var conds []txn.Cond
	var released []*Claim
	s.mu.Lock()
	for _, o := range owned {
		if k := s.entries[o.key]; k != nil && k.owner == o && o.lastWrites == 0 {
			o.giveUp()
			s.beginRequest(o.key)
			conds = append(conds, txn.DeleteIf(o.key, k.revision))
			released = append(released, o)
		}
	}

	s.mu.Unlock()
	results, err := s.session.CommitEach(ctx, "releases", conds)
	s.mu.Lock()
	defer s.mu.Unlock()

	for i, o := range released {
		s.releaseCompleted(o, results[i].Err != nil)
	}

	return err
}

// giveUp ends a claim before its release is sent, so that a reclaim does not restore it even if the request fails. The
// caller must hold Store.mu.
func (o *Claim) giveUp() {
	o.givenUp = true
	o.reject(fmt.Errorf("%w: partition %.128q was released by its owner", tenure.ErrOwnershipLost, o.record.PartitionID))
}

// beginLastWrite registers a release with a checkpoint. The claim does not end yet, because earlier checkpoints may
// still be queued. The caller must call endLastWrite afterwards.
func (s *Store) beginLastWrite(o *Claim) {
	s.mu.Lock()
	defer s.mu.Unlock()

	o.givenUp = true
	o.lastWrites++
	s.beginRequest(o.key)
}

// endLastWrite completes a release with a checkpoint, whether that was written, rejected or never sent.
func (s *Store) endLastWrite(o *Claim, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Otherwise the store would reject the other pending release.
	if o.lastWrites--; o.lastWrites == 0 {
		o.giveUp()
	}

	s.releaseCompleted(o, failed)
}

// releaseCompleted handles the result of a release. The caller must hold Store.mu.
func (s *Store) releaseCompleted(o *Claim, failed bool) {
	k := s.entries[o.key]
	switch {
	case k.owner != o:
		// The owner claimed the partition again, which replaced the record.
	case failed:
		// The record may still exist, and nothing else would delete it.
		s.auditOn(k.term)
	default:
		k.owner = nil
	}

	s.endRequest(o.key)
}
