package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/session"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/lease"
)

// reclaimedFor is how long the store reserves a reclaimed partition for its owner. It exceeds both a load-balancing
// cycle of the SDKs' Processors and the longest backoff before package balancer restarts a handler.
const reclaimedFor = time.Minute

// reclaim moves the store's ownership records to a new term's lease. cause is the reason the previous term ended. The
// keeper calls it before it publishes the new term and before it revokes the old lease. The records may still be
// attached to the old lease, because etcd resets all leases to their full TTL after an outage.
//
// The claims ended with their term, so no handler is running for these partitions. Their owners either release them or
// claim them again. A new claim rereads the checkpoint, because another owner may have held the partition in between.
func (s *Store) reclaim(ctx context.Context, term *lease.Term, cause error) error {
	ctx, leave, err := s.session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	// It waits for claims in flight, which may succeed under the old lease.
	done, err := s.session.BeginReclaim(ctx)
	if err != nil {
		return err
	}
	defer done()

	// First the member's record, so that its partitions never lack a member.
	for _, r := range s.session.Leased() {
		if err := r.Reclaim(ctx, term, cause); err != nil {
			return fmt.Errorf("reclaiming %.128q: %w", r.Key(), err)
		}
	}

	if errors.Is(cause, lease.ErrClusterChanged) {
		s.forgetAll("etcd cluster was replaced or restored from a snapshot")

		// In another cluster, the revisions that it watches from are meaningless.
		s.session.Resync(cause)
		return nil
	}

	kept := 0
	for claims := s.newReclaims(term); len(claims) > 0; claims = s.newReclaims(term) {
		var failures []error
		for i, result := range s.sendClaims(ctx, term, claims) {
			failures = append(failures, s.reclaimed(claims[i], term, result))
			if claims[i].owned != nil {
				kept++
			}
		}

		if err := session.JoinDistinct(failures); err != nil {
			return fmt.Errorf("reclaiming %d partitions: %w", len(claims), err)
		}

		// The next term reclaims the partitions from here.
		if term.Err() != nil {
			return term.Err()
		}
	}

	s.forgetBefore(term)
	if kept > 0 {
		s.session.Log.Info("partitions reclaimed", zap.Int("partitions", kept), zap.NamedError("cause", cause))
		s.session.Go(func() { s.releaseUnclaimed(term) })
	}

	return nil
}

// newReclaims returns claims of the records that are still on an earlier lease.
func (s *Store) newReclaims(term *lease.Term) []*attempt {
	s.mu.Lock()
	defer s.mu.Unlock()

	var claims []*attempt
	for key, k := range s.entries {
		if o := k.owner; k.mustStay() && k.term != term {
			claims = append(claims, &attempt{
				wanted: o.record, key: key, checkpoint: o.checkpoint, id: s.session.NewID(), replaces: k.revision, orNone: true,
				continues: o,
			})
		}
	}

	return claims
}

// reclaimed handles the result of one of reclaim's claims. On success, c.owned is the claim whose record the store
// keeps.
func (s *Store) reclaimed(c *attempt, term *lease.Term, result txn.Result) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.endRequest(c.key)

	k := s.entries[c.key]
	o := c.continues
	a, err := s.answerOf(c, term, result)
	switch {
	case err != nil:
		return err
	case a.won > 0:
		k.owner = o
		k.revision = a.won
		k.term = term
		c.owned = o
		o.reject(fmt.Errorf("%w: the lease was lost, and another owner may have had partition %.128q: claim it again",
			tenure.ErrOwnershipLost, c.wanted.PartitionID))
	case s.isOwn(a.found):
		// Written by an earlier attempt whose response was lost. The next attempt replaces it.
		k.owner = o
		k.revision = a.found.ModRevision
	case term.Err() == nil:
		// Otherwise the next term reclaims it.
		s.observe(c.key, a.found, a.checkpoint, a.at)
	}

	// Since the claim was sent.
	if k.owner != nil && k.owner.givenUp {
		k.term = term
		s.auditOn(term)
	}

	return nil
}

// forgetBefore forgets the records that remain on earlier leases. etcd deletes them with those leases.
func (s *Store) forgetBefore(term *lease.Term) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for key, k := range s.entries {
		if k.late != term {
			k.late = nil // etcd rejects any copies that are still in flight.
		}

		if k.owner != nil && k.term != term {
			k.owner.reject(fmt.Errorf("%w: the lease was lost", tenure.ErrOwnershipLost))
			k.owner = nil
		}

		s.forget(key)
	}
}

// forgetAll ends all claims after a cluster change. The records may belong to other owners, and their revisions are not
// comparable with the cached ones.
func (s *Store) forgetAll(why string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for key, k := range s.entries {
		if k.owner != nil {
			s.log(k.owner, zap.WarnLevel, "partition lost", why)
			k.owner.reject(fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, why))
		}

		k.owner = nil
		k.revision = 0
		k.late = nil
		s.forget(key)
	}
}

// releaseUnclaimed releases the partitions that their owners have not claimed again after a reclaim. A program that was
// told that it lost a partition may never claim it again, which would block all other owners.
func (s *Store) releaseUnclaimed(term *lease.Term) {
	select {
	case <-time.After(reclaimedFor):
	case <-term.Done():
		return
	case <-s.session.Context().Done():
		return
	}

	var unclaimed []*Claim
	s.mu.Lock()
	for _, k := range s.entries {
		if k.mustStay() && k.term == term && k.revision != k.owner.revision {
			unclaimed = append(unclaimed, k.owner)
		}
	}

	s.mu.Unlock()

	// If it fails, an audit deletes the records.
	_ = s.Release(s.session.Context(), unclaimed...)
}
