package etcdstore

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// claimResponse is etcd's response to a claim.
type claimResponse struct {
	// If the claim has won:
	won      int64 // the ModRevision of its record; 0 if it has lost
	replaced int64 // the ModRevision of the record that it replaced; 0 if there was none or it is unknown

	holdovers holdoverListing // zero unless it has listed them

	// If it has lost:
	found *mvccpb.KeyValue // the record that it found instead; nil if there was none
	pause *mvccpb.KeyValue // nil if there was none, or if the claim has not compared it

	// In both cases:
	checkpoint *mvccpb.KeyValue // nil if there was none. A confirmation does not read it.
	revision   int64            // etcd's revision at the time of the response
}

// responseTo decodes the result of [attempt.transaction]. The caller must hold Store.mu.
func (s *Store) responseTo(a *attempt, term *lease.Term, result txn.Result) (claimResponse, error) {
	if errors.Is(result.Err, tenure.ErrLeaseGone) {
		// etcd rejects all later copies too. If it applied an earlier one, that record was deleted with the lease.
		term.ReportGone()
		return claimResponse{}, result.Err
	}

	// A copy of the request that got no response may still be on its way to etcd. If the attempt has failed, that copy
	// can still win. Otherwise it fails if it expects a ModRevision, because revisions never recur. But "there is no
	// record" becomes true again after a release, and the copy would then put a record on our lease for which no handler
	// runs. Audits find and delete such orphaned claims.
	acceptsNoRecord := a.plan.kind == claimCreate || a.plan.createsIfDeleted()
	lateCopyCanWin := result.Err != nil || acceptsNoRecord
	if result.Repeated && lateCopyCanWin {
		s.entries[a.key].late = term
		s.auditOn(term)
	}

	if result.Err != nil {
		return claimResponse{}, result.Err
	}

	outcome := result.Outcome
	if outcome.Succeeded && a.plan.kind == claimConfirm {
		return claimResponse{won: a.plan.revision, revision: result.Revision}, nil
	}

	// If the expected record was not there, the nested transaction has decided.
	replaced := a.plan.revision
	if !outcome.Succeeded && a.plan.createsIfDeleted() {
		outcome, _ = outcome.Nested(0)
		replaced = 0
	}

	if a.getKind != nil {
		a.refusal = record.RefuseLater(outcome.Record(len(outcome.Responses) - 1))
	}

	// In both branches, the first operation is on the ownership and the second reads the checkpoint.
	response := claimResponse{checkpoint: outcome.Record(1), revision: result.Revision}
	if outcome.Succeeded {
		response.won = result.Revision
		response.replaced = replaced

		if a.listHoldovers != nil {
			kvs := outcome.Responses[2].GetResponseRange().GetKvs()
			response.holdovers = holdoverListing{kvs: kvs, revision: result.Revision}
		}

		return response, nil
	}

	// If an earlier copy won and its response was lost, the compare has failed because of the attempt's own record.
	found := outcome.Record(0)
	if found != nil && record.ClaimID(found) == a.id {
		response.won = found.ModRevision
		return response, nil
	}

	response.found = found
	if a.pauseKey != "" {
		response.pause = outcome.Record(2)
	}

	return response, nil
}

// complete sets the outcome of an attempt, and updates the store's view of the partition. Other calls may have claimed
// or released the partition while the request was in flight, and responses arrive in any order.
func (s *Store) complete(a *attempt, term *lease.Term, result txn.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.endRequest(a.key)

	known := s.entries[a.key]
	continues := a.plan.continues
	response, err := s.responseTo(a, term, result)

	switch {
	case err != nil:
		a.outcome = attemptFailed
		a.err = err

	case response.pause != nil && (a.obeysOperators || record.IsLossPause(response.pause.Value)):
		a.outcome = attemptPaused

	case response.pause != nil:
		// The pause is not meant for this caller, so the attempt is sent again without that compare.
		a.outcome = attemptPending
		a.pauseKey = ""

	case response.won == 0:
		s.completeLost(a, known, response)

	case a.plan.kind == claimConfirm && response.won == a.plan.revision:
		// The record was still the owner's. Its Claim stays valid, unless it was replaced or released since.
		a.outcome = attemptLost
		if known.claim == continues && !continues.released {
			a.outcome = attemptKept
			a.claim = continues
		}

	case response.won < known.revision:
		// The attempt won, but its response was slow, and the store has already seen what replaced its record.
		a.outcome = attemptLost

	case continues != nil && continues.released:
		// The owner released the partition while this renewal was in flight. The release deletes only the old record, so
		// the new one would stay without a handler. The caller deletes it, or an audit does if that fails.
		a.outcome = attemptUnwanted
		a.unwanted = response.won
		known.replace(continues, response.won, term)
		s.auditOn(term)

	default:
		a.outcome = attemptWon
		a.claim = s.newClaim(a, term, response)
		known.replace(a.claim, response.won, term)
		s.log(a.claim, zap.DebugLevel, "partition claimed", a.wanted.Reason)
	}
}

// completeLost sets the outcome of an attempt that did not find the record that it expected. The caller must hold
// Store.mu.
func (s *Store) completeLost(a *attempt, known *entry, response claimResponse) {
	found := response.found
	a.outcome = attemptLost

	// The record belongs to a Claim of this store, such as one that a concurrent call has just won. If that is the same
	// owner's, the owner has what it asked for.
	isTracked := known.claim != nil && found != nil && found.ModRevision == known.revision
	if isTracked && known.revision == known.claim.revision {
		isOwners := known.claim.record.OwnerID == a.wanted.OwnerID && !known.claim.released
		if isOwners && !a.request.restart {
			a.outcome = attemptKept
			a.claim = known.claim
		}

		return
	}

	// This store wrote the record, and another of its requests is in flight. The record may be that request's, whose
	// caller is about to get a Claim for it, so we must not replace it.
	isOwn := s.isOwn(found)
	if isOwn && known.requests > 1 {
		return
	}

	// If the store still has a Claim of the partition, this ends it.
	s.observe(a.key, found, response.checkpoint, response.revision)

	// The record is a late renewal of that Claim, which this call or a checkpoint has found, so the plan was out of date.
	// A claim that insists on another ETag has lost nevertheless.
	if known.claim != nil && known.revision == found.GetModRevision() {
		if plan := planClaim(a.request, known); plan.revision == known.revision {
			a.outcome = attemptPending
			a.plan = plan
		}

		return
	}

	// The plan was out of date, but the partition may be unowned nevertheless. Then the attempt is sent again, to replace
	// exactly what it has found.
	isUnowned := found == nil
	if found != nil && !a.request.steal {
		// A corrupt record has no owner. Neither has one that this store wrote and does not track: the response to that
		// claim was lost, so no handler is running for it.
		current, _ := record.ReadOwnership(a.wanted.Group, a.wanted.PartitionID, found)
		isUnowned = isOwn || current.OwnerID == ""
	}

	if isUnowned {
		a.outcome = attemptPending
		a.plan = planExactly(found.GetModRevision())
	}
}

// newClaim returns the Claim that an attempt has won. The caller must hold Store.mu.
func (s *Store) newClaim(a *attempt, term *lease.Term, response claimResponse) *Claim {
	checkpointRevision := response.checkpoint.GetModRevision()
	claim := &Claim{
		store:         s,
		record:        a.wanted,
		key:           a.key,
		revision:      response.won,
		term:          term,
		checkpointKey: a.checkpointKey,
		expected:      checkpointRevision,
		last:          response.checkpoint.GetValue(),
		origin:        origin{replaced: response.replaced, startRevision: checkpointRevision},
		holdovers:     response.holdovers,
	}

	claim.record.ETag = record.FormatETag(response.won)
	claim.ctx, claim.end = context.WithCancelCause(s.termContext(term))

	if response.checkpoint == nil {
		return claim
	}

	start, writeID, err := record.DecodeCheckpoint(response.checkpoint.Value)
	if err != nil {
		claim.startErr = record.Corrupt(response.checkpoint, err)
		return claim
	}

	start.Group = a.wanted.Group
	start.PartitionID = a.wanted.PartitionID
	claim.start = &start
	claim.origin.startIsOwn = s.session.IsOwn(writeID)

	return claim
}

// termScope holds the parent context of all claims made under one term. Sharing a parent saves a goroutine per claim.
type termScope struct {
	term *lease.Term
	ctx  context.Context //nolint:containedctx // It is canceled when the term ends.
}

// termContext returns the parent context for claims under a term. The caller must hold Store.mu.
func (s *Store) termContext(term *lease.Term) context.Context {
	if s.scope.term != term {
		ctx, end := context.WithCancelCause(s.session.Context())
		s.scope = termScope{term: term, ctx: ctx}

		s.session.Go(func() {
			select {
			case <-term.Done():
				end(term.Err())
				s.logPositionsIfStranded()
			case <-ctx.Done():
				end(nil)
			}
		})
	}

	return s.scope.ctx
}
