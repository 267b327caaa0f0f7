package etcdstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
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
// its lease or through a late renewal, because the store keeps the partition then.
func (o *processorOwnership) isKept() bool {
	if o.claim == nil || o.isGone {
		return false
	}

	// A claim keeps only the first reason for its end. If another owner has come after a lost lease, only the store knows.
	return !errors.Is(o.claim.Err(), tenure.ErrOwnershipLost) && o.claim.store.keepsFor(o.claim)
}

// isValidFor reports whether the claim can be trusted, and is the given owner's.
func (o *processorOwnership) isValidFor(owner string) bool {
	return o.claim != nil && o.claim.Err() == nil && o.claim.Record().OwnerID == owner
}

// canBeConfirmed reports whether a read is enough to renew a valid claim.
func (o *processorOwnership) canBeConfirmed() bool {
	// If the store has claimed the partition again by itself, prepareStart has not seen the checkpoint, which may have
	// been deleted in the meantime.
	wasGranted := o.returned == o.claim.FencingToken()

	// Others may have seen an overdue ownership expire. Its renewal changes the ETag, so that their claims lose.
	return wasGranted && !o.isOverdue()
}

// matches reports whether the Processor may know the claim by an ETag: it is the one that its own latest claim
// returned, or a later one from a listing.
func (o *processorOwnership) matches(etag string) bool {
	revision, ok := record.ParseETag(etag)
	return o.claim != nil && ok && revision >= o.returned
}

// isKnownBy reports whether an ETag stands for an ownership that the process still has.
func (o *processorOwnership) isKnownBy(etag string) bool {
	if !o.isKept() || !o.matches(etag) {
		return false
	}

	// A later ETag than that of a valid claim is another owner's, which the store has yet to notice.
	revision, _ := record.ParseETag(etag)

	return o.claim.Err() != nil || revision <= o.claim.FencingToken()
}

// ownershipOf returns the process's ownership of a partition, which may be zero. The caller must hold the mutex.
func (cs *CheckpointStore) ownershipOf(at partitionKey) *processorOwnership {
	if g := cs.groups[at.group]; g != nil && g.readers[at.id] != nil {
		return &g.readers[at.id].ownership
	}

	return &processorOwnership{}
}

// ListOwnership returns the group's ownerships, at most one per partition, and changes nothing. A partition is unowned
// if it is not listed, or is listed without an OwnerID. Corrupt records are logged, and listed without an OwnerID. The
// call first waits until the store has a valid lease and has reclaimed the partitions from the previous one.
//
// LastModifiedTime is the time of the latest renewal on this machine's clock. Treat an ownership that is older than
// your expiration interval as unowned: its process is alive, but hangs. Another process's ownership has the time of the
// listing until it has missed two of its renewals, for at least 4 s and at most a minute. That of a member of package
// balancer always has.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied];
// [tenure.ErrLaterFormat] if a later version of Tenure has taken over the group.
func (cs *CheckpointStore) ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error) {
	listed, _, err := cs.listOwnership(ctx, record.FoldGroup(group))
	for i := range listed {
		listed[i].Group = group
	}

	return listed, err
}

// listOwnership lists the ownerships of a group whose names are folded, and returns the time of the listing.
func (cs *CheckpointStore) listOwnership(
	ctx context.Context, group tenure.Group,
) (listed []tenure.Ownership, at time.Time, err error) {
	if err := validate.Group(group).Err(); err != nil {
		return nil, at, err
	}

	ctx, leave, err := cs.session.Enter(ctx)
	if err != nil {
		return nil, at, err
	}
	defer leave()

	prefix := cs.session.Keys.Key(group, record.KindOwnership, "")

	response, err := cs.readInOneTerm(ctx, append([]clientv3.Op{
		clientv3.OpGet(prefix, clientv3.WithPrefix()),
		clientv3.OpGet(cs.session.Keys.Key(group, record.KindProcessor, ""), clientv3.WithPrefix()),
		cs.store.getKind(group),
	}, cs.readsToRemember(group)...)...)
	if err != nil {
		return nil, at, err
	}

	// A claim would find that out too, but only after it has taken a partition from the later version.
	if err := record.RefuseLater(response.Record(2)); err != nil {
		return nil, at, err
	}

	kvs := response.Responses[0].GetResponseRange().GetKvs()
	cs.store.markTaken(kvs)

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
			cs.session.Log.Error("corrupt ownership, treated as unowned", zap.Error(record.Corrupt(kv, err)))
		}
	}

	cs.remember(group, listed, response.Responses[3:])

	// Take the time after the response, which may have been slow, so that the wait does not age other owners' records.
	at = time.Now().UTC()
	cs.date(listed, at, response.Responses[1].GetResponseRange().GetKvs())

	return listed, at, nil
}

// readInOneTerm returns records that were read while the lease was trusted. If that expires before or during a read,
// the process's records are missing until the store has reclaimed them, and the Processor would close its readers.
func (cs *CheckpointStore) readInOneTerm(ctx context.Context, reads ...clientv3.Op) (txn.Result, error) {
	for {
		term, err := cs.session.Term(ctx)
		if err != nil {
			return txn.Result{}, err
		}

		response, err := cs.session.Txn.Commit(ctx, nil, reads, nil)
		if err != nil || term.Err() == nil {
			return response, err
		}
	}
}

// processorBatch identifies claims that are sent together. A call nearly always has only one.
type processorBatch struct {
	group tenure.Group
	owner string
	kind  batchKind
}

// batchKind is what the claims of a batch do.
type batchKind int

const (
	batchWrite   batchKind = iota // they gain, renew or relinquish partitions
	batchExact                    // they win only with the given ETags, even against the owner's own records
	batchConfirm                  // they renew partitions with a read, see [sdkstore.Store]
)

// ClaimOwnership claims each partition for its OwnerID, or renews the claim. It returns the successful claims in input
// order, with their new ETags and times. A claim that loses to another owner is omitted without an error. An empty
// OwnerID relinquishes the partition: the record remains, without an owner.
//
// Each ownership needs a Group and a PartitionID, and may occur only once. Its ETag is the one that was last listed or
// returned, or empty if the partition was not listed. Fields other than these and OwnerID are not stored.
//
// A claim succeeds if its ETag matches the record, or if there is no record. The exception is a partition whose
// checkpoint cannot be decoded, or was lost with etcd's data. It is not granted, because the Processor would start
// over.
//
// Claim each partition again at least once a minute. The lease keeps an ownership that is not renewed, but other
// Processors see it age and take it, and after two minutes, so do members of package balancer.
//
// Errors: [tenure.ErrInvalidArgument], before any request is sent; [tenure.ErrClosed]; [tenure.ErrPermissionDenied];
// ctx's error, with [tenure.ErrOutcomeUnknown] if a claim may have succeeded. The store then releases a new partition,
// and keeps a renewed one; [tenure.ErrLaterFormat], as for [CheckpointStore.ListOwnership]. Successful claims are
// returned even if there is an error.
func (cs *CheckpointStore) ClaimOwnership(
	ctx context.Context, ownerships []tenure.Ownership,
) ([]tenure.Ownership, error) {
	folded := slices.Clone(ownerships)
	for i := range folded {
		folded[i].Group = record.FoldGroup(folded[i].Group)
	}

	if err := cs.validate(folded); err != nil {
		return nil, err
	}

	granted, err := cs.claimAll(ctx, folded)

	won := make(map[partitionKey]tenure.Ownership, len(granted))
	for _, o := range granted {
		won[partitionOf(o)] = o
	}

	result := make([]tenure.Ownership, 0, len(won))
	for i, o := range folded {
		if claimed, ok := won[partitionOf(o)]; ok {
			claimed.Group = ownerships[i].Group
			result = append(result, claimed)
		}
	}

	return result, err
}

// claimAll claims valid ownerships, and returns those that the Processor gets, in any order.
func (cs *CheckpointStore) claimAll(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error) {
	// A release goes on for a while if its context has already expired. If we derived that context only after the claims
	// had used up ctx's time, the call would outlast its deadline.
	releasing, cancel := cs.store.releaseContext(ctx)
	defer cancel()

	if err := cs.claiming.Acquire(ctx, 1); err != nil {
		cs.releaseRelinquished(releasing, ownerships)
		return nil, context.Cause(ctx)
	}

	defer cs.claiming.Release(1)

	var granted []tenure.Ownership
	var failures []error

	for b, wanted := range cs.batches(ownerships) {
		claims, err := cs.claim(ctx, b, wanted)
		failures = append(failures, err)
		if err != nil {
			cs.releaseRelinquished(releasing, wanted)
		}

		grantedBefore := len(granted)
		for _, claim := range claims {
			// If the Processor does not get a partition that we have won, the record would block other owners.
			if isGranted, err := cs.grant(ctx, claim); !isGranted {
				failures = append(failures, err, cs.store.release(releasing, claim))
				continue
			}

			granted = append(granted, claim.Record())
		}

		if len(granted) > grantedBefore && b.owner != "" {
			cs.markGroup(ctx, b.group)
		}
	}

	return granted, errors.Join(failures...)
}

// validate returns all problems with the ownerships to claim. A malformed ETag is not an error: its claim is lost.
func (cs *CheckpointStore) validate(ownerships []tenure.Ownership) error {
	problems := new(validate.Problems)
	seen := make(map[partitionKey]int, len(ownerships))

	for i, o := range ownerships {
		problems.Element("ownerships", i)
		problems.Group(o.Group)
		problems.Name("PartitionID", o.PartitionID)
		problems.Text("OwnerID", o.OwnerID)
		cs.session.Keys.CheckOwnership(problems, o)

		if first, isDuplicate := seen[partitionOf(o)]; isDuplicate {
			problems.Add("PartitionID", o.PartitionID, fmt.Sprintf("a unique partition (duplicate of ownerships[%d])", first))
			continue
		}

		seen[partitionOf(o)] = i
	}

	return problems.Err()
}

// batches groups the claims to send.
func (cs *CheckpointStore) batches(ownerships []tenure.Ownership) map[processorBatch][]tenure.Ownership {
	batches := make(map[processorBatch][]tenure.Ownership)

	cs.mu.Lock()
	defer cs.mu.Unlock()

	for _, o := range ownerships {
		own := cs.ownershipOf(partitionOf(o))
		b := processorBatch{group: o.Group, owner: o.OwnerID}
		isValid := own.isValidFor(o.OwnerID)

		switch {
		case isValid && !own.matches(o.ETag):
			// [Store.Claim] lets an owner replace its own record, whatever the ETag. But a greedy Java Processor repeats a
			// claim before it has the response, and would start a reader for each one that it wins. The claim must still be
			// sent: after a restore of etcd, or a deletion of the record, the Processor's listing is right and we are not.
			b.kind = batchExact
		case o.OwnerID == "" && own.isKnownBy(o.ETag):
			// The store may have claimed the partition again since the Processor got this ETag.
			o.ETag = own.claim.Record().ETag
		case cs.isGateway && isValid && own.canBeConfirmed():
			b.kind = batchConfirm
		}

		batches[b] = append(batches[b], o)
	}

	return batches
}

// claim claims partitions, each with the ETag that the Processor knows. The transaction is [attempt.transaction].
func (cs *CheckpointStore) claim(ctx context.Context, b processorBatch, wanted []tenure.Ownership) ([]*Claim, error) {
	ids := make([]string, len(wanted))
	known := make([]tenure.Ownership, len(wanted))
	for i, o := range wanted {
		ids[i] = o.PartitionID
		known[i] = tenure.Ownership{Group: b.group, PartitionID: o.PartitionID, ETag: o.ETag}
	}

	return cs.store.Claim(ctx, b.group, b.owner, ids, &ClaimOptions{
		Steal:       known,
		Keep:        b.kind == batchConfirm,
		Restart:     b.kind != batchConfirm,
		isExact:     b.kind == batchExact,
		isProcessor: true,
		host:        cs.host,
		Explain:     func(string) (reason, previousOwner string) { return cs.options.Reason, "" },
	})
}

// grant moves a partition's reader to a claim that the Processor has won, unless the Processor cannot start at its
// checkpoint. The caller must hold cs.claiming.
func (cs *CheckpointStore) grant(ctx context.Context, claim *Claim) (bool, error) {
	at := partitionOf(claim.Record())

	cs.mu.Lock()
	previous := cs.ownershipOf(at).claim
	cs.mu.Unlock()

	var first arbiter
	if previous == nil {
		first = cs.firstArbiter(ctx, claim)
	}

	isUsable := true
	var err error
	if claim != previous {
		isUsable, err = cs.prepareStart(ctx, claim)
	}

	cs.mu.Lock()
	defer cs.mu.Unlock()

	r := cs.group(at.group).reader(at.id)
	switch {
	case claim == previous:
		// A confirmed renewal has not read the checkpoint.
	case previous == nil && r.state == readerIdle:
		// The process has at most listed the checkpoint while it opened other partitions, so the arbiter starts afresh.
		r.arbiter.replaceWith(first)
	default:
		// This also happens if the claim is not granted: prepareStart may have rewritten another owner's checkpoint, which
		// the next claim would take for our own.
		r.see(claim)
	}

	if !isUsable {
		return false, err
	}

	cs.noteOwner(claim.Record())
	cs.renew(at, r, claim)
	r.state = r.state.next(gotOwner)
	cs.startBackground()

	return true, nil
}

// firstArbiter returns the arbiter for the store's first claim of a partition.
func (cs *CheckpointStore) firstArbiter(ctx context.Context, claim *Claim) arbiter {
	found := startOf(claim)
	if !cs.options.UnknownReaders {
		return newArbiter(found)
	}

	// Readers may be open already. Their process lists no checkpoints, so the store has not yet asked for the hub.
	hub := cmp.Or(found.position.Generation(), cs.knownHub(ctx, claim.Record().Group))
	start, _, _ := claim.StartCheckpoint()

	return newArbiterForOpenReaders(found, hub, start.OwnerID == claim.Record().OwnerID)
}

// see shows the arbiter the checkpoint that a new claim has found.
func (r *reader) see(claim *Claim) {
	// If the claim has replaced our previous one, no other owner came in between. But while a partition is relinquished,
	// a reader without a claim may have advanced it.
	change := foundOwners
	previous := r.ownership.claim
	if previous != nil && previous.Record().OwnerID != "" && claim.origin.replaced == previous.FencingToken() {
		change = foundEdit
	}

	r.arbiter.see(startOf(claim), change)
}

// startOf returns the checkpoint that a claim has found.
func startOf(claim *Claim) sighting {
	// A corrupt checkpoint has no position.
	position, _ := claim.Start()

	return sighting{position: position, revision: claim.origin.startRevision, isOwn: claim.origin.startIsOwn}
}

// claimAgain reports whether a reader has a claim that replaces the ended one. Either the Processor has renewed its
// claim in the meantime, or the store kept the partition although the claim has ended, and claimAgain claims it.
//
// The Processor could not renew while etcd was unavailable, and must not see its ownerships expire because of that. So
// the new claim counts as renewed at the given time.
func (cs *CheckpointStore) claimAgain(ctx context.Context, r *reader, ended *Claim, renewed time.Time) (bool, error) {
	// A renewal that is in flight may be what has ended the claim. Wait for it, and then use its claim.
	if cs.claiming.Acquire(ctx, 1) != nil {
		return false, context.Cause(ctx)
	}

	defer cs.claiming.Release(1)

	cs.mu.Lock()
	own := r.ownership
	cs.mu.Unlock()

	if own.claim != ended {
		return true, nil
	}

	if !own.isKept() {
		return false, nil
	}

	was := ended.Record()
	claims, err := cs.claim(ctx, processorBatch{group: was.Group, owner: was.OwnerID}, []tenure.Ownership{was})

	cs.mu.Lock()
	defer cs.mu.Unlock()

	if len(claims) == 0 {
		// Without an error, another owner has won.
		if err == nil {
			r.ownership.isGone = true
		}

		return false, err
	}

	r.see(claims[0])
	r.ownership.claim = claims[0]
	if renewed.After(r.ownership.renewedAt) {
		r.ownership.renewedAt = renewed
	}

	return true, nil
}

// release is [sdkstore.Store].Release, but returns when ctx is canceled.
func (cs *CheckpointStore) release(ctx context.Context, ownerships ...tenure.Ownership) (int, error) {
	var claims []*Claim

	cs.mu.Lock()
	for _, o := range ownerships {
		own := cs.ownershipOf(partitionOf(o))
		if own.isKnownBy(o.ETag) {
			own.isGone = true
			claims = append(claims, own.claim)
		}
	}

	cs.mu.Unlock()

	if len(claims) == 0 {
		return 0, nil
	}

	return len(claims), cs.store.release(ctx, claims...)
}

// releaseRelinquished releases the partitions that could not be relinquished. The Processor has stopped, so the store
// must not keep them.
func (cs *CheckpointStore) releaseRelinquished(ctx context.Context, ownerships []tenure.Ownership) {
	relinquished := slices.DeleteFunc(slices.Clone(ownerships), func(o tenure.Ownership) bool { return o.OwnerID != "" })

	// If it fails, the store tries again.
	_, _ = cs.release(ctx, relinquished...)
}
