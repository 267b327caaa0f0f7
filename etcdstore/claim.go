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
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/internal/validate"
	"github.com/tenure-go/tenure/lease"
)

// ErrAlreadyClaimed means that the store already holds a valid [Claim] on the partition for this owner.
var ErrAlreadyClaimed = errors.New("already claimed")

// ClaimOptions configures [Store.Claim].
type ClaimOptions struct {
	// Steal lists records from [Store.ListOwnership] to steal, if they are unchanged. An entry without an ETag requires
	// that the partition has no record. Entries for partitions that are not being claimed are ignored. Defaults to
	// none, so partitions with other owners are not claimed.
	Steal []tenure.Ownership

	// Keep also returns the claims that the owner already holds, as the same pointers. Use it in a loop that claims all
	// partitions that the process should own. Defaults to false, which reports them as [ErrAlreadyClaimed].
	Keep bool

	// Restart replaces the claims that the owner already holds with new ones. Use it when restarting a handler, to
	// fence off checkpoints from anything that the previous run left behind. Defaults to false.
	Restart bool

	// Explain returns the reason a partition moves and its previous owner, or "" for either if it is unknown. Both are
	// stored in the record and are informational. Defaults to what the store can infer.
	Explain func(partition string) (reason, previousOwner string)

	// Processor sets [tenure.Ownership].Processor in the records, which allows members of package balancer to steal
	// their share of the partitions from this owner. Defaults to false, so they leave its partitions alone.
	Processor bool

	// Address is stored in the records, so that a balancer.Directory can find the owner. It has the same form as
	// balancer.Options.Address. Defaults to none.
	Address string

	// Host is the owner's machine or pod. The tenure command and the monitor show it if the owner ID is a UUID.
	// Defaults to none.
	Host string
}

// Claim claims partitions for an owner, batching many into one transaction. It returns the claims that it won, in
// argument order. A partition with another owner is omitted without an error: claim it again later, or see
// [ClaimOptions].Steal. If the owner has lost a partition, its old [Claim] ends, and the partition is claimed like any
// other.
//
// Claiming a partition that the owner already holds returns [ErrAlreadyClaimed], unless [ClaimOptions].Keep or Restart
// is set. If neither is set, only one of several concurrent calls wins the partition.
//
// An empty owner relinquishes the partitions listed in Steal: their records remain, without an owner ID. This is what
// the Processors of the Event Hubs SDKs do. Other callers should use [Claim.Release].
//
// Claim waits until the store has a valid lease, and retries transient failures until ctx is canceled. Errors:
// [tenure.ErrInvalidArgument] before any request is sent; [ErrNoKeeper]; [tenure.ErrClosed]; ctx's error, with
// [tenure.ErrOutcomeUnknown] if a claim may have succeeded or may still succeed (the store then releases the
// partition); [tenure.ErrLeaseGone]; [tenure.ErrPermissionDenied]; [ErrAlreadyClaimed]. Successful claims are returned
// even if there is an error.
func (s *Store) Claim(
	ctx context.Context, group tenure.Group, owner string, partitions []string, options *ClaimOptions,
) ([]*Claim, error) {
	if options == nil {
		options = &ClaimOptions{}
	}

	wanted, err := s.wanted(group, owner, partitions, options)
	if err != nil {
		return nil, err
	}

	ctx, leave, err := s.session.Enter(ctx)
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

// claimUnderLease claims partitions under the current term, each with the transaction [attempt.cond]. It returns
// [tenure.ErrLeaseGone] if the term's lease is gone.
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
	if !s.session.IsManaged() {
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

// refuseKept drops the claims that other calls won from the results, and returns an error if there were any.
func refuseKept(claims []*attempt) error {
	var refused error
	for _, c := range claims {
		if c.owned == nil || c.isNew {
			continue
		}

		c.owned = nil
		if refused == nil {
			refused = fmt.Errorf("etcdstore: partition %.128q is %w by %.128q in this process: "+
				"set ClaimOptions.Keep to get the same Claim again, or use package balancer/job to share a list of work",
				c.wanted.PartitionID, ErrAlreadyClaimed, c.wanted.OwnerID)
		}
	}

	return refused
}

// deleteUnwanted deletes the records of claims that lost a race with a release. Otherwise they would block other owners
// until the next audit.
func (s *Store) deleteUnwanted(ctx context.Context, claims []*attempt) {
	var conds []txn.Cond
	for _, c := range claims {
		if c.unwanted > 0 {
			conds = append(conds, txn.DeleteIf(c.key, c.unwanted))
		}
	}

	// If it fails, an audit deletes them.
	s.session.Txn.CommitAll(ctx, conds)
}

// resultOf returns the won claims and the errors of completed attempts.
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
		return owned, fmt.Errorf("etcdstore: %d of %d claims failed: %w", len(failures), len(claims),
			session.JoinDistinct(failures))
	}

	return owned, nil
}

// attempt tracks the claim of one partition until its outcome is known.
type attempt struct {
	wanted     tenure.Ownership
	key        string // the ownership record's key
	checkpoint string // the checkpoint's key
	id         string // the record's ClaimID, by which the store recognizes it

	replaces int64 // the ModRevision that the record must have, 0 for no record
	orNone   bool  // the claim also succeeds if there is no record

	continues *Claim // the owner's existing claim, as far as the store knows
	confirms  bool   // keep continues, and only verify that it was not lost
	restart   bool   // the caller wants a new claim in any case
	exact     bool   // the caller specified which record to replace

	// The outcome:
	owned *Claim // nil if the claim is lost
	err   error
	isNew bool // owned was created by this attempt
	again bool // the partition is unowned: resend with the updated replaces

	unwanted int64 // the ModRevision of a record that was put after the owner released the partition
}

// wanted returns the ownerships to claim, or all problems with the arguments.
func (s *Store) wanted(
	group tenure.Group, owner string, partitions []string, options *ClaimOptions,
) ([]tenure.Ownership, error) {
	p := validate.Group(group)
	p.At("owner").Text("", owner)
	p.At("ClaimOptions").Address(options.Address)
	p.At("ClaimOptions").Text("Host", options.Host)
	now := time.Now().UTC()
	seen := make(map[string]bool, len(partitions))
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
		s.session.Keys.CheckOwnership(p, o)
		seen[id], wanted[i] = true, o
	}

	for i, o := range options.Steal {
		p.Element("ClaimOptions.Steal", i).Check(o.Group == group, "Group", o.Group, "the claimed group "+group.String())
	}

	return wanted, p.Err()
}

// newClaims returns the claims to send. It skips claims with a malformed ETag, which cannot match any record.
func (s *Store) newClaims(wanted []tenure.Ownership, options *ClaimOptions) []*attempt {
	take := make(map[string]*tenure.Ownership, len(options.Steal))
	for i := range options.Steal {
		take[options.Steal[i].PartitionID] = &options.Steal[i]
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

			c.replaces = etag
			c.exact = true
		}

		c.replaceOwn(s.entries[c.key])
		c.explain(from)
		claims = append(claims, c)
	}

	return claims
}

// replaceOwn makes the claim target the store's own record, if it is allowed to replace it. k may be nil.
func (c *attempt) replaceOwn(k *entry) {
	switch {
	case k == nil || k.owner == nil, c.replaces > k.revision:
		// Or the caller listed a more recent record.
	case k.owner.givenUp:
		// No handler is running for this record, so the claim can replace it before it is deleted. There are two
		// exceptions: an ETag refers to exactly one record, whose owner the caller may have seen; and a pending final
		// checkpoint must be written before the next owner starts.
		if c.replaces == 0 && k.owner.lastWrites == 0 {
			c.replaces = k.revision
			c.orNone = true
		}
	case k.owner.record.OwnerID == "" && c.wanted.OwnerID != "" && !c.exact:
		// It was relinquished.
		c.replaces = k.revision
	case k.owner.record.OwnerID == c.wanted.OwnerID:
		// If the record is missing, either the lease expired, in which case the put fails, or another client deleted
		// it.
		c.replaces = k.revision
		c.orNone = true
		c.continues = k.owner
		c.confirms = !c.restart && k.owner.rejected == nil && k.owner.Err() == nil
	case c.wanted.OwnerID == "" && c.replaces == k.owner.revision:
		// The owner does not know that a reclaim has changed its record.
		c.replaces = k.revision
	}
}

// maxPreviousOwner limits the length of the previous owner's ID, because validation covers only the new owner's.
const maxPreviousOwner = 4 << 10

// explain fills in the record's informational fields: Since, PreviousOwner and Reason. from is the record that the
// caller wants to replace, or nil.
func (c *attempt) explain(from *tenure.Ownership) {
	w := &c.wanted

	// The partition does not move, so the record keeps the reason of its last move.
	if c.continues != nil {
		was := &c.continues.record
		w.Since = was.Since
		w.PreviousOwner = was.PreviousOwner
		w.Reason = was.Reason
		return
	}

	reason := "taken from its owner"
	switch {
	case w.OwnerID == "":
		reason = "relinquished"
	case from == nil || from.ETag == "":
		reason = "it was unowned"
	case from.LastModifiedTime.IsZero():
		// The caller knows only the ETag, so any reason would be a guess.
		reason = ""
	case from.OwnerID == "":
		reason = "relinquished by its owner"
	case from.OwnerID == w.OwnerID:
		reason = "restarted by its owner"
		w.Since = from.Since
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
		// An earlier copy of this request may have won and lost its response, so read the record to see who wrote it.
		Else: func() []clientv3.Op { return []clientv3.Op{clientv3.OpGet(c.key), readCheckpoint} },
	}

	if c.orNone {
		unowned := []clientv3.Cmp{txn.Unchanged(c.key, 0)}
		put := cond.Then
		read := cond.Else
		cond.Else = func() []clientv3.Op { return []clientv3.Op{clientv3.OpTxn(unowned, put, read())} }
	}

	if c.confirms {
		cond.Then = nil
		cond.Likely = true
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

// answer is etcd's response to a claim.
type answer struct {
	won        int64            // the ModRevision of the claim's record, or 0 if the claim is lost
	replaced   int64            // the ModRevision of the replaced record; 0 if there was none or it is unknown
	checkpoint *mvccpb.KeyValue // as read by the claim
	found      *mvccpb.KeyValue // the record that a lost claim found
	at         int64            // the etcd revision of the response
}

// answerOf interprets the result of a claim. The caller must hold Store.mu, and call [Store.endRequest] afterwards.
func (s *Store) answerOf(c *attempt, term *lease.Term, result txn.Result) (answer, error) {
	if errors.Is(result.Err, tenure.ErrLeaseGone) {
		// etcd rejects all later copies too. If it applied an earlier one, that record was deleted with the lease.
		term.ReportGone()
		return answer{}, result.Err
	}

	// The request may have been sent several times. The other copies compare either a ModRevision, which never recurs,
	// or the absence of the record, which can become true again.
	if result.Repeated && (result.Err != nil || c.replaces == 0 || c.orNone) {
		s.entries[c.key].late = term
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
		// The nested transaction claims the partition if there was no record.
		outcome, _ = outcome.Nested(0)
		replaced = 0
	}

	if outcome.Succeeded {
		return answer{won: result.Revision, replaced: replaced, checkpoint: outcome.Record(1), at: result.Revision}, nil
	}

	found := outcome.Record(0)
	if found != nil && record.ClaimID(found) == c.id {
		// An earlier copy won, and its response was lost. The compare failed because of the claim's own record.
		return answer{won: found.ModRevision, checkpoint: outcome.Record(1), at: result.Revision}, nil
	}

	return answer{found: found, checkpoint: outcome.Record(1), at: result.Revision}, nil
}

// complete determines the outcome of a claim:
//
//	etcd's response                            outcome
//	the record is still the owner's            the owner's existing Claim
//	won, but a later claim completed first     lost: the record belongs to that claim
//	won, but the owner has released since      lost: the call deletes the record
//	won                                        a new Claim, and the store's previous one ends
//	lost, but the partition is unowned         resent, to replace exactly the record that it found
//	lost to another owner                      lost, and the store's previous Claim ends
func (s *Store) complete(c *attempt, term *lease.Term, result txn.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.endRequest(c.key)

	k := s.entries[c.key]
	a, err := s.answerOf(c, term, result)
	c.err = err
	c.again = false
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
		c.owned = s.wonClaim(c, term, a)
		c.isNew = true
		k.replace(c.owned, a.won, term)
		s.log(c.owned, zap.DebugLevel, "partition claimed", c.wanted.Reason)
	}
}

// lose handles a claim that found a different record than it expected. The caller must hold Store.mu.
func (s *Store) lose(c *attempt, k *entry, a answer) {
	// A concurrent call claimed it.
	if k.owner != nil && a.found != nil && k.revision == a.found.ModRevision {
		if k.owner.record.OwnerID == c.wanted.OwnerID && !k.owner.givenUp && !c.restart {
			c.owned = k.owner
		}

		return
	}

	isOwn := s.isOwn(a.found)
	if isOwn && k.requests > 1 {
		// It belongs to another call, whose response is still pending.
		return
	}

	s.observe(c.key, a.found, a.checkpoint, a.at)
	switch {
	case a.found == nil:
		c.again = true
	case !c.exact:
		// If the store wrote the record, the response to that claim was lost, and no handler is running for it.
		// Corrupt records are unowned.
		o, _ := record.ReadOwnership(c.wanted.Group, c.wanted.PartitionID, a.found)
		c.again = isOwn || o.OwnerID == ""
	}

	if c.again {
		c.replaces = a.found.GetModRevision()
		c.orNone = false
		c.continues = nil
		c.confirms = false
	}
}

// wonClaim returns the Claim for a successful attempt. The caller must hold Store.mu.
func (s *Store) wonClaim(c *attempt, term *lease.Term, a answer) *Claim {
	c.wanted.ETag = record.FormatETag(a.won)
	o := &Claim{
		store: s, record: c.wanted, key: c.key, revision: a.won, term: term,
		checkpoint: c.checkpoint, expected: a.checkpoint.GetModRevision(),
		origin: origin{replaced: a.replaced, startRevision: a.checkpoint.GetModRevision()},
	}

	o.ctx, o.end = context.WithCancelCause(s.termContext(term))
	if a.checkpoint == nil {
		return o
	}

	start, id, err := record.DecodeCheckpoint(a.checkpoint.Value)
	if err != nil {
		o.startErr = record.Corrupt(a.checkpoint, err)
		return o
	}

	start.Group = c.wanted.Group
	start.PartitionID = c.wanted.PartitionID
	o.start = &start
	o.origin.startIsOwn = s.session.IsOwn(id)
	return o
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
		s.scope = termScope{term, ctx}
		s.session.Go(func() {
			select {
			case <-term.Done():
				end(term.Err())
			case <-ctx.Done():
				end(nil)
			}
		})
	}

	return s.scope.ctx
}
