package etcdstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// processorOwnership is the process's current or former ownership of a partition.
type processorOwnership struct {
	// claim is the latest one, and may have ended. After a lost lease or a conflict, the store claims the partition again
	// without telling the Processor, so returned may be older.
	claim    *Claim
	returned int64 // the ETag that the Processor's own latest claim returned

	isGone bool // it was released, or lost while the claim had already ended with its lease

	renewedAt time.Time
	interval  time.Duration // between the last two renewals; 0 before the first one
	round     time.Duration // the shorter of the last two intervals, so that one late renewal does not count

	restarts  int             // how often in a row the partition was claimed anew with the checkpoint at restartAt
	restartAt tenure.Position // zero without a checkpoint
}

// isKept reports whether the process owns the partition, as far as it knows. That includes a claim that has ended with
// its lease, because the store then reclaims the partition.
func (o *processorOwnership) isKept() bool {
	if o.claim == nil || o.isGone {
		return false
	}

	// It was relinquished.
	if o.claim.Record().OwnerID == "" {
		return false
	}

	return !errors.Is(o.claim.Err(), tenure.ErrOwnershipLost)
}

// isValidFor reports whether the claim can be trusted, and is the given owner's.
func (o *processorOwnership) isValidFor(owner string) bool {
	return o.claim != nil && o.claim.Err() == nil && o.claim.Record().OwnerID == owner
}

// matches reports whether the Processor may know the claim by an ETag: it is the one that its own latest claim
// returned, or a later one from a listing.
func (o *processorOwnership) matches(etag string) bool {
	revision, ok := record.ParseETag(etag)
	return o.claim != nil && ok && revision >= o.returned
}

// isReplacedBy reports whether an ETag belongs to another owner's later record, which the store has yet to notice.
func (o *processorOwnership) isReplacedBy(etag string) bool {
	revision, _ := record.ParseETag(etag)
	return o.claim.Err() == nil && revision > o.claim.FencingToken()
}

// ownershipOf returns the process's ownership of a partition, which may be zero. The caller must hold the mutex.
func (p *ProcessorStore) ownershipOf(at partitionKey) *processorOwnership {
	if g := p.groups[at.group]; g != nil && g.readers[at.id] != nil {
		return &g.readers[at.id].ownership
	}

	return &processorOwnership{}
}

// latestClaim returns the latest claim of a partition, or nil if the process has never owned it.
func (p *ProcessorStore) latestClaim(at partitionKey) *Claim {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.ownershipOf(at).claim
}

// ListOwnership returns the group's ownerships, at most one per partition, and changes nothing. A partition is unowned
// if it is not listed, or is listed without an OwnerID. Corrupt records are logged, and listed without an OwnerID. The
// call first waits until the store has a valid lease and has reclaimed the partitions from the previous one.
//
// LastModifiedTime is the time of the latest renewal on this machine's clock. For another process's ownership that is
// not overdue, and for a member's, it is the time of the listing.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (p *ProcessorStore) ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error) {
	listed, _, err := p.ListOwnershipAt(ctx, group)
	return listed, err
}

// ListOwnershipAt is [ProcessorStore.ListOwnership], and also returns the time of the listing. An ownership's age is
// the time from its LastModifiedTime until then.
func (p *ProcessorStore) ListOwnershipAt(
	ctx context.Context, group tenure.Group,
) (listed []tenure.Ownership, at time.Time, err error) {
	if err := validate.Group(group).Err(); err != nil {
		return nil, at, err
	}

	ctx, leave, err := p.session.Enter(ctx)
	if err != nil {
		return nil, at, err
	}
	defer leave()

	// After a lost lease, the process's records may be missing until the store has reclaimed them. The Processor would
	// conclude that it has lost its partitions.
	if p.session.Keeper != nil {
		if _, err := p.session.Term(ctx); err != nil {
			return nil, at, err
		}
	}

	prefix := p.session.Keys.Key(group, record.KindOwnership, "")
	response, err := p.session.Txn.Commit(ctx, nil, []clientv3.Op{
		clientv3.OpGet(prefix, clientv3.WithPrefix()),
		clientv3.OpGet(p.session.Keys.Key(group, record.KindProcessor, ""), clientv3.WithPrefix()),
	}, nil)
	if err != nil {
		return nil, at, err
	}

	kvs := response.Responses[0].GetResponseRange().GetKvs()
	listed = make([]tenure.Ownership, 0, len(kvs))
	for _, kv := range kvs {
		id, err := record.UnescapeSegment(string(kv.Key[len(prefix):]))
		if err == nil {
			var o tenure.Ownership

			// A corrupt record is returned as unowned.
			o, err = record.ReadOwnership(group, id, kv)
			listed = append(listed, o)
		}

		if err != nil {
			p.session.Log.Error("corrupt ownership, treated as unowned", zap.Error(record.Corrupt(kv, err)))
		}
	}

	// Take the time after the response, which may have been slow, so that the wait does not age other owners' records.
	at = time.Now().UTC()
	p.date(listed, at, response.Responses[1].GetResponseRange().GetKvs())

	return listed, at, nil
}

// processorBatch identifies claims that are sent together. A call nearly always has only one.
type processorBatch struct {
	group    tenure.Group
	owner    string
	confirms bool // see ProcessorOptions.ConfirmRenewals
}

// ClaimOwnership claims each partition for its OwnerID, or renews the claim. It returns the successful claims in input
// order, with their new ETags and times. A claim succeeds if its ETag matches the record, or if there is no record. An
// empty OwnerID relinquishes the partition: the record remains, without an owner.
//
// Each ownership needs a Group and a PartitionID, and may occur only once. Its ETag is the one that was last listed or
// returned, or empty if the partition was not listed. Fields other than these and OwnerID are not stored. A claim that
// loses to another owner is omitted without an error.
//
// A partition whose checkpoint cannot be decoded is not granted, because the Processor would start at the end of the
// stream. With [ProcessorOptions].NeedsOffset, neither is one whose checkpoint has no offset.
//
// Errors are as for [Store.Claim]. Successful claims are returned even if there is an error.
func (p *ProcessorStore) ClaimOwnership(
	ctx context.Context, ownerships []tenure.Ownership,
) ([]tenure.Ownership, error) {
	if err := p.validate(ownerships); err != nil {
		return nil, err
	}

	// A release goes on for a while if its context has already expired. If we derived that context only after the claims
	// had used up ctx's time, the call would outlast its deadline.
	releasing, cancel := p.store.releaseContext(ctx)
	defer cancel()

	if err := p.claiming.Acquire(ctx, 1); err != nil {
		p.releaseRelinquished(releasing, ownerships)
		return nil, context.Cause(ctx)
	}

	defer p.claiming.Release(1)

	won := make(map[partitionKey]tenure.Ownership, len(ownerships))
	var failures []error
	for b, wanted := range p.batches(ctx, ownerships) {
		granted, err := p.claimBatch(ctx, releasing, b, wanted)
		failures = append(failures, err)
		for _, o := range granted {
			won[partitionOf(o)] = o
		}
	}

	result := make([]tenure.Ownership, 0, len(won))
	for _, o := range ownerships {
		if claimed, ok := won[partitionOf(o)]; ok {
			result = append(result, claimed)
		}
	}

	return result, errors.Join(failures...)
}

// validate returns all problems with the ownerships to claim. A malformed ETag is not an error: its claim is lost.
func (p *ProcessorStore) validate(ownerships []tenure.Ownership) error {
	problems := new(validate.Problems)
	seen := make(map[partitionKey]int, len(ownerships))

	for i, o := range ownerships {
		problems.Element("ownerships", i)
		problems.Group(o.Group)
		problems.Name("PartitionID", o.PartitionID)
		problems.Text("OwnerID", o.OwnerID)
		p.session.Keys.CheckOwnership(problems, o)

		if first, isDuplicate := seen[partitionOf(o)]; isDuplicate {
			problems.Add("PartitionID", o.PartitionID, fmt.Sprintf("a unique partition (duplicate of ownerships[%d])", first))
			continue
		}

		seen[partitionOf(o)] = i
	}

	return problems.Err()
}

// batches groups the claims to send, and omits those that must lose.
func (p *ProcessorStore) batches(
	ctx context.Context, ownerships []tenure.Ownership,
) map[processorBatch][]tenure.Ownership {
	batches := make(map[processorBatch][]tenure.Ownership)

	for _, o := range ownerships {
		p.mu.Lock()
		own := *p.ownershipOf(partitionOf(o))
		p.mu.Unlock()

		// [Store.Claim] lets an owner replace its own record, whatever the ETag. But a greedy Java Processor repeats a
		// claim before it has the response, and would start a reader for each one that it wins.
		isRenewal := own.isValidFor(o.OwnerID)
		if isRenewal && !own.matches(o.ETag) {
			continue
		}

		if p.wouldStrand(ctx, o) {
			continue
		}

		// Others may have seen an overdue ownership expire. Its renewal changes the ETag, so that their claims lose.
		confirms := p.options.ConfirmRenewals && isRenewal && !own.isOverdue()
		b := processorBatch{group: o.Group, owner: o.OwnerID, confirms: confirms}
		batches[b] = append(batches[b], o)
	}

	return batches
}

// claimBatch sends claims, and returns those that the Processor gets. The caller must hold p.claiming.
func (p *ProcessorStore) claimBatch(
	ctx, releasing context.Context, b processorBatch, wanted []tenure.Ownership,
) (granted []tenure.Ownership, err error) {
	ungranted := make(map[string]tenure.Ownership, len(wanted))
	for _, o := range wanted {
		ungranted[o.PartitionID] = o
	}

	claims, claimErr := p.claim(ctx, b, wanted)
	failures := []error{claimErr}
	for _, claim := range claims {
		id := claim.Record().PartitionID

		// If the Processor does not get a partition that we have won, the record would block other owners.
		if isGranted, err := p.grant(ctx, claim); !isGranted {
			failures = append(failures, err, p.store.release(releasing, claim))
			continue
		}

		granted = append(granted, claim.Record())
		delete(ungranted, id)
	}

	if claimErr != nil {
		p.releaseRelinquished(releasing, slices.Collect(maps.Values(ungranted)))
	}

	return granted, errors.Join(failures...)
}

// claim claims partitions, each with the ETag that the Processor knows. The transaction is [attempt.transaction].
func (p *ProcessorStore) claim(ctx context.Context, b processorBatch, wanted []tenure.Ownership) ([]*Claim, error) {
	ids := make([]string, len(wanted))
	known := make([]tenure.Ownership, len(wanted))
	for i, o := range wanted {
		ids[i] = o.PartitionID
		known[i] = tenure.Ownership{Group: b.group, PartitionID: o.PartitionID, ETag: o.ETag}
	}

	return p.store.Claim(ctx, b.group, b.owner, ids, &ClaimOptions{
		Steal:     known,
		Keep:      b.confirms,
		Restart:   !b.confirms,
		Processor: true,
		Host:      p.options.Host,
		Explain:   func(string) (reason, previousOwner string) { return p.options.Reason, "" },
	})
}

// grant moves a partition's reader to a claim that the Processor has won, unless the Processor cannot start at its
// checkpoint. The caller must hold p.claiming.
func (p *ProcessorStore) grant(ctx context.Context, claim *Claim) (bool, error) {
	at := partitionOf(claim.Record())
	previous := p.latestClaim(at)

	var first fence
	if previous == nil {
		first = p.firstFence(ctx, claim)
	}

	isUsable := true
	var err error
	if claim != previous {
		isUsable, err = p.prepareStart(ctx, claim)
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	r := p.group(at.group).reader(at.id)
	switch {
	case claim == previous:
		// A confirmed renewal has not read the checkpoint.
	case previous == nil && r.state == readerIdle:
		// The process has at most listed the checkpoint while it opened other partitions, so the fence starts afresh. Its
		// version must still increase, or a listing that is in flight would count as up to date.
		first.changes += r.fence.version() + 1
		r.fence = first
	default:
		// This also happens if the claim is not granted: prepareStart may have rewritten another owner's checkpoint, which
		// the next claim would take for our own.
		r.see(claim)
	}

	if !isUsable {
		return false, err
	}

	p.renew(at, r, claim)
	r.state = r.state.next(gotOwner)
	p.startBackground()

	return true, nil
}

// firstFence returns the fence for the store's first claim of a partition.
func (p *ProcessorStore) firstFence(ctx context.Context, claim *Claim) fence {
	found := startOf(claim)

	f := fence{known: found.position, foreign: found.revision}
	if p.options.ForwardOnly {
		f.floor = found.position
	}

	if !p.options.UnknownReaders {
		return f
	}

	// Readers may be open already. Their process lists no checkpoints, so the store has not yet asked for the hub.
	f.hub = cmp.Or(found.position.Generation(), p.knownHub(ctx, claim.Record().Group))

	// The store knows nothing of these readers, so one of them may not have seen another writer's checkpoint.
	start, _, _ := claim.StartCheckpoint()
	if found.revision != 0 && start.OwnerID != claim.Record().OwnerID {
		f.state = overtaken
	}

	return f
}

// see shows the fence the checkpoint that a new claim has found.
func (r *reader) see(claim *Claim) {
	// If the claim has replaced our previous one, no other owner came in between.
	change := foundOwners
	previous := r.ownership.claim
	if previous != nil && claim.origin.replaced == previous.FencingToken() {
		change = foundEdit
	}

	r.fence.see(startOf(claim), change)
}

// startOf returns the checkpoint that a claim has found.
func startOf(claim *Claim) sighting {
	// A corrupt checkpoint has no position.
	position, _ := claim.Start()

	return sighting{position: position, revision: claim.origin.startRevision, isOwn: claim.origin.startIsOwn}
}

// claimAgain reports whether a reader has a claim that replaces the ended one. Either the Processor has renewed its
// claim in the meantime, or the store kept the partition after a conflict or a lost lease, and claimAgain claims it.
//
// The Processor could not renew while etcd was unavailable, and must not see its ownerships expire because of that. So
// the new claim counts as renewed at the given time.
func (p *ProcessorStore) claimAgain(ctx context.Context, r *reader, ended *Claim, renewed time.Time) (bool, error) {
	// A renewal that is in flight may be what has ended the claim. Wait for it, and then use its claim.
	if p.claiming.Acquire(ctx, 1) != nil {
		return false, context.Cause(ctx)
	}

	defer p.claiming.Release(1)

	p.mu.Lock()
	own := r.ownership
	p.mu.Unlock()

	if own.claim != ended {
		return true, nil
	}

	if !own.isKept() {
		return false, nil
	}

	was := ended.Record()
	claims, err := p.claim(ctx, processorBatch{group: was.Group, owner: was.OwnerID}, []tenure.Ownership{was})

	p.mu.Lock()
	defer p.mu.Unlock()

	if len(claims) == 0 {
		// Without an error, another owner has won.
		if err == nil {
			r.ownership.isGone = true
		}

		return false, err
	}

	r.see(claims[0])
	r.ownership.claim = claims[0]
	r.ownership.renewedAt = renewed

	return true, nil
}

// Owned returns the ownerships that the process has in all groups, as far as it knows. It sends no request.
func (p *ProcessorStore) Owned() []tenure.Ownership {
	p.mu.Lock()
	defer p.mu.Unlock()

	var owned []tenure.Ownership
	for _, g := range p.groups {
		for _, r := range g.readers {
			if r.ownership.isKept() {
				owned = append(owned, r.ownership.claim.Record())
			}
		}
	}

	return owned
}

// Release deletes the process's ownerships of partitions, and returns how many. It ignores those that were lost, and
// those whose ETag predates a later claim. Like [Claim.Release], it keeps trying briefly after ctx is canceled.
func (p *ProcessorStore) Release(ctx context.Context, ownerships ...tenure.Ownership) (int, error) {
	ctx, cancel := p.store.releaseContext(ctx)
	defer cancel()

	return p.release(ctx, ownerships...)
}

// release is [ProcessorStore.Release], but returns when ctx is canceled.
func (p *ProcessorStore) release(ctx context.Context, ownerships ...tenure.Ownership) (int, error) {
	var claims []*Claim

	p.mu.Lock()
	for _, o := range ownerships {
		own := p.ownershipOf(partitionOf(o))
		if !own.isKept() {
			continue
		}

		if own.matches(o.ETag) && !own.isReplacedBy(o.ETag) {
			own.isGone = true
			claims = append(claims, own.claim)
		}
	}

	p.mu.Unlock()

	if len(claims) == 0 {
		return 0, nil
	}

	return len(claims), p.store.release(ctx, claims...)
}

// releaseRelinquished releases the partitions that could not be relinquished. The Processor has stopped, so the store
// must not keep them.
func (p *ProcessorStore) releaseRelinquished(ctx context.Context, ownerships []tenure.Ownership) {
	relinquished := slices.DeleteFunc(slices.Clone(ownerships), func(o tenure.Ownership) bool { return o.OwnerID != "" })

	// If it fails, the store tries again.
	_, _ = p.release(ctx, relinquished...)
}
