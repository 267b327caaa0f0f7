package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/session"
	"github.com/tenure-go/tenure/internal/storeaccess"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/lease"
)

// ErrAlreadyClaimed means that the store already has a valid [Claim] of the partition for this owner.
var ErrAlreadyClaimed = errors.New("already claimed")

// ClaimOptions configures [Store.Claim].
type ClaimOptions struct {
	// Take has ownerships as [Store.ListOwnership] has returned them. The claim takes these partitions from their owners,
	// unless their records have changed since. An ownership without an ETag stands for no record. Ownerships of partitions
	// that are not claimed are ignored. Defaults to none: partitions that have other owners are not claimed.
	Take []tenure.Ownership

	// Keep also returns the claims that the owner already has, as the same pointers. Use it in a loop that claims all
	// partitions that the process should have. Defaults to false: they are an [ErrAlreadyClaimed].
	Keep bool

	// Restart ends the ownerships that the owner already has, and starts new ones. Use it when a handler starts again:
	// what its last run has left behind then writes no checkpoint any more. Defaults to false.
	Restart bool

	// Explain returns why a partition moves, and who had it before, or "" if the caller does not know. Both are stored for
	// people. Defaults to what the store knows.
	Explain func(partition string) (reason, previousOwner string)

	// Processor sets the field of the same name in the records: members that use package balancer take their share of the
	// partitions from this owner. Defaults to false: they leave its partitions alone.
	Processor bool

	// Address is stored in the records, so that a balancer.Directory finds the owner. It has the same form as
	// balancer.Options.Address. Defaults to none.
	Address string

	// Host is the machine or pod of the owner. The command and the monitor show it for an owner ID that is a UUID.
	// Defaults to none.
	Host string
}

// Claim claims partitions for an owner, many in one transaction. It returns those that it has won, in the order of the
// arguments. A partition that has another owner is omitted, which is no error: claim it again later, or see
// [ClaimOptions].Take. If the owner has lost a partition, that Claim ends, and the partition is claimed like any other.
//
// Claiming a partition that the owner already has is an [ErrAlreadyClaimed], unless [ClaimOptions].Keep or Restart says
// what is meant. Of concurrent calls without them, only one returns the partition. For workers that each take the next
// free partition, use [Store.ClaimNext].
//
// An empty owner relinquishes partitions that are listed in Take: their records stay, and name nobody. Processors of
// the Event Hubs SDKs do that. Others call [Claim.Release].
//
// Claim waits until the store has a valid lease, and retries transient failures until ctx ends. Errors:
// [tenure.ErrInvalidArgument] before any request is sent; [ErrNoKeeper]; [tenure.ErrClosed]; ctx's error, with
// [tenure.ErrOutcomeUnknown] if a claim may have succeeded or may still succeed (the store then releases the
// partition); [tenure.ErrLeaseGone]; [tenure.ErrPermissionDenied]; [ErrAlreadyClaimed]. The other partitions are
// returned even if there is an error.
func (s *Store) Claim(
	ctx context.Context, group tenure.Group, owner string, partitions []string, options *ClaimOptions,
) ([]*Claim, error) {
	if options == nil {
		options = &ClaimOptions{}
	}
	wanted, err := s.wanted(group, owner, partitions, options)
	ctx, leave, err := s.session.Enter(ctx, err)
	if err != nil {
		return nil, err
	}
	defer leave()
	if len(partitions) == 0 {
		return nil, nil
	}
	for {
		owned, err := s.claimUnderLease(ctx, wanted, options)
		if !errors.Is(err, tenure.ErrLeaseGone) || ctx.Err() != nil {
			return owned, err
		}
	}
}

// claimUnderLease claims partitions under the current term of the lease. It returns [tenure.ErrLeaseGone] if that has
// ended.
func (s *Store) claimUnderLease(
	ctx context.Context, wanted []tenure.Ownership, options *ClaimOptions,
) ([]*Claim, error) {
	term, release, err := s.session.HoldTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	all := s.newClaims(wanted, options)
	for open := all; len(open) > 0; {
		var again []*attempt
		for i, result := range s.sendClaims(ctx, term, open) {
			s.complete(open[i], term, result)
			if open[i].again {
				again = append(again, open[i])
			}
		}
		open = again
	}
	s.deleteUnwanted(ctx, all)
	if !s.session.AuditsOnRequest {
		s.mu.Lock()
		s.auditOn(term)
		s.mu.Unlock()
	}
	var refused error
	if !options.Keep {
		refused = refuseKept(all)
	}
	owned, err := s.resultOf(all)
	return owned, errors.Join(err, refused)
}

// refuseKept removes the claims that other calls have won from the outcomes, and returns an error if there are any.
func refuseKept(claims []*attempt) error {
	var refused error
	for _, c := range claims {
		if c.owned == nil || c.isNew {
			continue
		}
		c.owned = nil
		if refused == nil {
			refused = fmt.Errorf("etcdstore: partition %.128q is %w by %.128q in this process: use Store.ClaimNext for "+
				"workers that share partitions, or set ClaimOptions.Keep to get the same Claim again",
				c.wanted.PartitionID, ErrAlreadyClaimed, c.wanted.OwnerID)
		}
	}
	return refused
}

// deleteUnwanted deletes the records of claims that a release has overtaken. They would keep others from claiming the
// partitions until the next audit.
func (s *Store) deleteUnwanted(ctx context.Context, claims []*attempt) {
	var conds []txn.Cond
	for _, c := range claims {
		if c.unwanted > 0 {
			conds = append(conds, txn.DeleteIf(c.key, c.unwanted))
		}
	}
	s.session.Txn.CommitAll(ctx, conds) // If it fails, an audit deletes them.
}

// resultOf returns the ownerships and the errors of claims that are complete.
func (s *Store) resultOf(claims []*attempt) ([]*Claim, error) {
	owned := make([]*Claim, 0, len(claims))
	var failures []error
	for _, c := range claims {
		if c.err != nil {
			failures = append(failures, c.err)
		} else if c.owned != nil {
			owned = append(owned, c.owned)
		}
	}
	lost := len(claims) - len(owned) - len(failures)
	s.meters.Claims.WithLabelValues(outcomeWon).Add(float64(len(owned)))
	s.meters.Claims.WithLabelValues(outcomeLost).Add(float64(lost))
	s.meters.Claims.WithLabelValues(outcomeFailed).Add(float64(len(failures)))
	s.session.Log.Debug("claimed", zap.Int("won", len(owned)), zap.Int("lost", lost), zap.Int("failed", len(failures)))
	if len(failures) > 0 {
		return owned, fmt.Errorf("store: %d of %d claims failed: %w", len(failures), len(claims),
			session.JoinDistinct(failures))
	}
	return owned, nil
}

// attempt is the claim of one partition, from the call until its outcome is known.
type attempt struct {
	wanted     tenure.Ownership
	key        string // of the ownership
	checkpoint string // the checkpoint's key
	id         string // the record's ClaimID, by which the store recognizes it

	replaces int64 // the ModRevision that the record must have, 0 for no record
	orNone   bool  // the claim also succeeds if there is no record

	continues *Claim // what the owner has already, as far as the store knows
	confirms  bool   // continues stays, and the claim only finds out whether it was lost
	restart   bool   // the caller wants a new ownership in any case
	exact     bool   // the caller has said which record to replace

	// The outcome:
	owned *Claim // nil if the claim is lost
	err   error
	isNew bool // this attempt has won owned
	again bool // the partition has no owner, and the claim must be sent again with what it replaces now

	unwanted int64 // the ModRevision of a record that the claim has put although the owner has released the partition
}

// wanted returns the ownerships to claim, or all problems with the arguments.
func (s *Store) wanted(
	group tenure.Group, owner string, partitions []string, options *ClaimOptions,
) ([]tenure.Ownership, error) {
	p := record.Validate(group)
	p.At("owner").Text("", owner)
	p.At("ClaimOptions").Address(options.Address)
	p.At("ClaimOptions").Text("Host", options.Host)
	now, seen := time.Now().UTC(), make(map[string]bool, len(partitions))
	wanted := make([]tenure.Ownership, len(partitions))
	for i, id := range partitions {
		o := tenure.Ownership{
			Group: group, PartitionID: id, OwnerID: owner, LastModifiedTime: now, Since: now, Processor: options.Processor,
			Address: options.Address, Host: options.Host,
		}
		if options.Explain != nil {
			o.Reason, o.PreviousOwner = options.Explain(id)
		}
		p.Element("partitions", i).Name("", id)
		p.Check(!seen[id], "", id, "each partition once")
		p.Text("Reason", o.Reason)
		p.Text("PreviousOwner", o.PreviousOwner)
		p.Ownership(s.session.Keys, o)
		seen[id], wanted[i] = true, o
	}
	for i, o := range options.Take {
		p.Element("ClaimOptions.Take", i).Check(o.Group == group, "Group", o.Group, "the claimed group "+group.String())
	}
	return wanted, p.Err()
}

// newClaims returns the claims to send. It leaves out those that cannot succeed, because no record has such an etag.
func (s *Store) newClaims(wanted []tenure.Ownership, options *ClaimOptions) []*attempt {
	take := make(map[string]*tenure.Ownership, len(options.Take))
	for i := range options.Take {
		take[options.Take[i].PartitionID] = &options.Take[i]
	}
	claims := make([]*attempt, 0, len(wanted))
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range wanted {
		c := &attempt{wanted: o, id: s.session.NewID(), restart: options.Restart}
		c.key, c.checkpoint = s.session.Keys.Partition(o.Group, o.PartitionID)
		from := take[o.PartitionID]
		if from != nil {
			etag, ok := record.ParseETag(from.ETag)
			if !ok {
				continue
			}
			c.replaces, c.exact = etag, true
		}
		c.replaceOwn(s.known[c.key])
		c.explain(from)
		claims = append(claims, c)
	}
	return claims
}

// replaceOwn lets the claim replace the store's own record, if there is one that the claim may replace. k may be nil.
func (c *attempt) replaceOwn(k *known) {
	switch {
	case k == nil || k.owner == nil, c.replaces > k.revision: // Or the caller has listed a record that is more recent.
	case k.owner.givenUp:
		// No handler runs for this record, so the claim can replace it before it is deleted. But an etag stands for that
		// record alone: the caller may have seen whose it was. And the next owner must start at the last checkpoint.
		if c.replaces == 0 && k.owner.lastWrites == 0 {
			c.replaces, c.orNone = k.revision, true
		}
	case k.owner.record.OwnerID == "" && c.wanted.OwnerID != "" && !c.exact: // It was relinquished.
		c.replaces = k.revision
	case k.owner.record.OwnerID == c.wanted.OwnerID:
		// If there is no record, the lease has expired, and the put fails, or somebody has deleted the record.
		c.replaces, c.orNone, c.continues = k.revision, true, k.owner
		c.confirms = !c.restart && k.owner.rejected == nil && k.owner.Err() == nil
	case c.wanted.OwnerID == "" && c.replaces == k.owner.revision:
		c.replaces = k.revision // The owner does not know that a reclaim has changed its record.
	}
}

// maxPreviousOwner limits the length of the previous owner's ID, because validation covers only the new owner's.
const maxPreviousOwner = 4 << 10

// explain fills in what the record tells people: since when the partition has its owner, who had it before, and why it
// moved. from is the record that the caller wants to replace, or nil.
func (c *attempt) explain(from *tenure.Ownership) {
	w := &c.wanted
	if c.continues != nil { // The partition does not move, so the record keeps the reason of its last move.
		was := &c.continues.record
		w.Since, w.PreviousOwner, w.Reason = was.Since, was.PreviousOwner, was.Reason
		return
	}
	reason := "taken from its owner"
	switch {
	case w.OwnerID == "":
		reason = "relinquished"
	case from == nil || from.ETag == "":
		reason = "it was unowned"
	case from.LastModifiedTime.IsZero():
		reason = "" // The caller knows only the etag, so any reason would be a guess.
	case from.OwnerID == "":
		reason = "relinquished by its owner"
	case from.OwnerID == w.OwnerID:
		reason, w.Since = "restarted by its owner", from.Since
	}
	if from != nil && w.PreviousOwner == "" && len(from.OwnerID) <= maxPreviousOwner {
		w.PreviousOwner = from.OwnerID
	}
	if w.Reason == "" {
		w.Reason = reason
	}
}

// cond returns the claim's transaction. It compares and puts the ownership, and reads the checkpoint at the same
// revision, so that no write of the previous owner can come between the two.
func (c *attempt) cond(id clientv3.LeaseID) txn.Cond {
	put := clientv3.OpPut(c.key, string(record.EncodeOwnership(c.wanted, c.id)), clientv3.WithLease(id))
	readCheckpoint := clientv3.OpGet(c.checkpoint)
	cond := txn.Cond{
		If:   []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(c.key), "=", c.replaces)},
		Then: []clientv3.Op{put, readCheckpoint},
		// An earlier copy of this request may have won, and its response was lost. So read whose record it is.
		Else: func() []clientv3.Op { return []clientv3.Op{clientv3.OpGet(c.key), readCheckpoint} },
	}
	if c.orNone {
		unowned, put, read := []clientv3.Cmp{txn.Unchanged(c.key, 0)}, cond.Then, cond.Else
		cond.Else = func() []clientv3.Op { return []clientv3.Op{clientv3.OpTxn(unowned, put, read())} }
	}
	if c.confirms {
		cond.Then, cond.Likely = nil, true
	}
	return cond
}

// sendClaims sends claims. The caller must hold the term, and pass each result to answerOf.
func (s *Store) sendClaims(ctx context.Context, term *lease.Term, claims []*attempt) []txn.Result {
	conds := make([]txn.Cond, len(claims))
	for i, c := range claims {
		conds[i] = c.cond(term.ID())
	}
	s.mu.Lock()
	for _, c := range claims {
		s.beginRequest(c.key)
	}
	s.mu.Unlock()
	return s.session.Txn.CommitAll(ctx, conds)
}

// answer is etcd's answer to a claim.
type answer struct {
	won        int64            // the ModRevision of the claim's record, or 0 if the claim is lost
	replaced   int64            // that of the record that it has replaced; 0 if there was none, or it is unknown
	checkpoint *mvccpb.KeyValue // as the claim has read it
	found      *mvccpb.KeyValue // the record that a lost claim has found
	at         int64            // the revision of etcd to which the answer belongs
}

// answerOf interprets the result of a claim. The caller must hold Store.mu, and call [Store.endRequest] afterwards.
func (s *Store) answerOf(c *attempt, term *lease.Term, result txn.Result) (answer, error) {
	if errors.Is(result.Err, tenure.ErrLeaseGone) {
		// etcd rejects every later copy too. If it has applied an earlier one, it has deleted that record with the lease.
		term.ReportGone()
		return answer{}, result.Err
	}
	// The response may be the last of several copies of the request. The others compare a ModRevision, which never recurs,
	// or that there is no record. Only that can become true again.
	if result.Repeated && (result.Err != nil || c.replaces == 0 || c.orNone) {
		s.known[c.key].late = term
		s.auditOn(term)
	}
	if result.Err != nil {
		return answer{}, result.Err
	}
	outcome := result.Outcome
	if outcome.Succeeded && c.confirms {
		return answer{won: c.replaces, at: result.Revision}, nil
	}
	replaced := c.replaces
	if !outcome.Succeeded && c.orNone {
		outcome, _ = outcome.Nested(0) // It has claimed the partition if there was no record.
		replaced = 0
	}
	if outcome.Succeeded {
		return answer{won: result.Revision, replaced: replaced, checkpoint: outcome.Record(1), at: result.Revision}, nil
	}
	found := outcome.Record(0)
	if found != nil && record.ClaimID(found) == c.id {
		// An earlier copy has won, and its response was lost. The compare failed because of the claim's own record.
		return answer{won: found.ModRevision, checkpoint: outcome.Record(1), at: result.Revision}, nil
	}
	return answer{found: found, checkpoint: outcome.Record(1), at: result.Revision}, nil
}

// complete decides what has become of a claim:
//
//	etcd's answer                              the claim
//	the record is still the owner's            returns the Ownership that the owner has
//	won, but a later claim was answered first  is lost: the record is that claim's
//	won, but the owner has released since      is lost: the call deletes the record
//	won                                        returns a new Ownership, and the one that the store had ends
//	lost, but the partition has no owner       is sent again, to replace exactly what it has found
//	lost to another owner                      is lost, and so is the Ownership that the store had
func (s *Store) complete(c *attempt, term *lease.Term, result txn.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.endRequest(c.key)
	k := s.known[c.key]
	a, err := s.answerOf(c, term, result)
	c.err, c.again = err, false
	switch {
	case err != nil:
	case a.won == 0:
		s.lose(c, k, a)
	case c.confirms && a.won == c.replaces:
		if k.owner == c.continues && !k.owner.givenUp {
			c.owned = k.owner
		}
	case a.won < k.revision:
	case c.continues != nil && c.continues.givenUp:
		k.replace(c.continues, a.won, term)
		c.unwanted = a.won
		s.auditOn(term) // in case the caller cannot delete it
	default:
		c.owned, c.isNew = s.newOwnership(c, term, a), true
		k.replace(c.owned, a.won, term)
		s.log(c.owned, zap.DebugLevel, "partition claimed", c.wanted.Reason)
	}
}

// lose handles a claim that has found another record than it wanted to replace. The caller must hold Store.mu.
func (s *Store) lose(c *attempt, k *known, a answer) {
	if k.owner != nil && a.found != nil && k.revision == a.found.ModRevision { // Another call has claimed it meanwhile.
		if k.owner.record.OwnerID == c.wanted.OwnerID && !k.owner.givenUp && !c.restart {
			c.owned = k.owner
		}
		return
	}
	isOwn := s.isOwn(a.found)
	if isOwn && k.requests > 1 {
		return // It belongs to another call, which is about to get its answer.
	}
	s.observe(c.key, a.found, a.checkpoint, a.at)
	switch {
	case a.found == nil:
		c.again = true
	case !c.exact:
		// If the record is the store's own, the response to the claim that has put it was lost, and nobody handles it.
		o, _ := record.ReadOwnership(c.wanted.Group, c.wanted.PartitionID, a.found) // Corrupt records are unowned.
		c.again = isOwn || o.OwnerID == ""
	}
	if c.again {
		c.replaces, c.orNone, c.continues, c.confirms = a.found.GetModRevision(), false, nil, false
	}
}

// newOwnership returns what a claim has won. The caller must hold Store.mu.
func (s *Store) newOwnership(c *attempt, term *lease.Term, a answer) *Claim {
	c.wanted.ETag = record.FormatETag(a.won)
	o := &Claim{
		store: s, record: c.wanted, key: c.key, revision: a.won, term: term,
		checkpoint: c.checkpoint, expected: a.checkpoint.GetModRevision(), replaced: a.replaced,
	}
	o.claimHandle = storeaccess.NewClaimHandle(fullClaim{o})
	o.ctx, o.end = context.WithCancelCause(s.during(term))
	if a.checkpoint == nil {
		return o
	}
	start, id, err := record.DecodeCheckpoint(a.checkpoint.Value)
	if err != nil {
		o.startErr = record.Corrupt(a.checkpoint, err)
		return o
	}
	start.Group, start.PartitionID = c.wanted.Group, c.wanted.PartitionID
	o.start, o.startIsOwn = &start, s.session.IsOwn(id)
	return o
}

// period is the context of all ownerships that were claimed under one term of the lease. With one parent, they need no
// goroutine each.
type period struct {
	term *lease.Term
	ctx  context.Context //nolint:containedctx // It ends with the term.
}

// during returns the context of all ownerships under a term. The caller must hold Store.mu.
func (s *Store) during(term *lease.Term) context.Context {
	if s.period.term != term {
		ctx, end := context.WithCancelCause(s.session.Context())
		s.period = period{term, ctx}
		s.session.Go(func() {
			select {
			case <-term.Done():
				end(term.Err())
			case <-ctx.Done():
				end(nil)
			}
		})
	}
	return s.period.ctx
}
