// Package processorstore adapts package etcdstore to the Processors of the Event Hubs SDKs. Package checkpointstore and
// "tenure serve" are built on it.
package processorstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/cleanupctx"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/session"
	"github.com/tenure-go/tenure/internal/storeaccess"
)

// Store serves one Processor of an Event Hubs SDK, in any language. It takes and returns records, like the SDKs'
// CheckpointStore. Package checkpointstore wraps it for the Go SDK.
//
// Processors renew their claims every round, write checkpoints without naming an owner, list their start positions
// separately, and do not close the reader of a lost partition. A Store therefore tracks what each reader has seen, and
// uses that to decide which checkpoints the reader may write.
type Store struct {
	store   *etcdstore.Store
	session *session.Session
	options Options
	streams sync.Map // by group: the result of Stream at the last listing of checkpoints or resumed reader

	claiming *semaphore.Weighted // acquired during claims

	mu      sync.Mutex
	readers map[partition]*reader
	resumed map[partition]tenure.Ownership // from an earlier session, until they are claimed; see Resume
}

// Options configures [New].
type Options struct {
	// UnfencedCheckpoints makes the last write win, regardless of the writer, as in other stores. Defaults to false.
	UnfencedCheckpoints bool

	// Stream returns the creation time of a group's event hub as text, or "" if it is unknown. The store records it in
	// each checkpoint, and lists a checkpoint of an earlier hub as the position before the first event, so that the new
	// hub is read from the beginning. Defaults to nil, which attributes all checkpoints to the current hub.
	Stream func(context.Context, tenure.Group) string

	// NeedsOffset must be set for Processors that start at a checkpoint's offset and ignore its sequence number. They
	// cannot claim a partition whose checkpoint has no offset, because they would start at the wrong position. Defaults
	// to false.
	NeedsOffset bool

	// UnknownReaders is for processors that may have readers from before this store, and cannot report them to
	// [Store.Resume]. The store then rejects checkpoints below the one that a claim found, and those of partitions that it
	// has never claimed, unless they have none yet. Defaults to false.
	UnknownReaders bool

	// FirstCheckpoint is called when a claim wins a partition that has no checkpoint. Unless it returns zero, the store
	// writes that position before it grants the partition, so that all later owners start there. Defaults to none.
	FirstCheckpoint func(ctx context.Context, group tenure.Group, partitionID string) (tenure.Position, error)

	// Reason is stored in each ownership, and is informational. Defaults to what the store can infer.
	Reason string

	// Host is the Processor's machine or pod, and is stored in each ownership. Defaults to none.
	Host string
}

// partition identifies a partition.
type partition struct {
	group tenure.Group
	id    string
}

func partitionOf(o tenure.Ownership) partition { return partition{o.Group, o.PartitionID} }

// New returns a store for one Processor. Each Processor needs its own [etcdstore.Store].
func New(store *etcdstore.Store, options *Options) *Store {
	if options == nil {
		options = &Options{}
	}
	return &Store{
		store: store, session: storeaccess.Session(store), options: *options, claiming: semaphore.NewWeighted(1),
		readers: make(map[partition]*reader), resumed: make(map[partition]tenure.Ownership),
	}
}

// Resume tells a new store that the Processor used another store before, and may still have open readers. Pass the
// latest ownerships that the earlier store returned, with an empty OwnerID for any that were lost or relinquished. Then
// claim the others with their ETags. If another owner or a tool has written in the meantime, the store rejects these
// readers' checkpoints as the earlier store would have. It cannot detect a deleted checkpoint.
func (p *Store) Resume(previous ...tenure.Ownership) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, o := range previous {
		p.resumed[partitionOf(o)] = o
	}
}

// ListOwnership returns the group's ownerships. It first waits until the store has a valid lease and has reclaimed the
// partitions from the previous one. Corrupt records are logged, and listed as relinquished.
func (p *Store) ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error) {
	ctx, leave, err := p.session.Enter(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer leave()
	if p.session.Keeper != nil {
		if _, err := p.session.Term(ctx); err != nil {
			return nil, err
		}
	}
	kvs, _, err := p.session.List(ctx, group, record.KindOwnership)
	if err != nil {
		return nil, err
	}
	listed, prefix := make([]tenure.Ownership, 0, len(kvs)), len(p.session.Keys.Key(group, record.KindOwnership, ""))
	for _, kv := range kvs {
		id, err := record.UnescapeSegment(string(kv.Key[prefix:]))
		if err == nil {
			var o tenure.Ownership
			o, err = record.ReadOwnership(group, id, kv) // A corrupt record is returned as unowned.
			listed = append(listed, o)
		}
		if err != nil {
			p.session.Log.Error("corrupt ownership, treated as unowned", zap.Error(record.Corrupt(kv, err)))
		}
	}
	return listed, nil
}

// ClaimOwnership claims each partition for its OwnerID, or renews the claim. It returns the successful claims in input
// order, with their new ETags and times. A claim succeeds if its ETag matches the record, or if there is no record. An
// empty OwnerID relinquishes the partition: the record remains, without an owner.
//
// A partition whose checkpoint cannot be decoded is not granted, because the Processor would start at the end of the
// stream. With [Options].NeedsOffset, neither is one whose checkpoint has no offset. Errors are as for
// [etcdstore.Store.Claim]. Successful claims are returned even if there is an error.
func (p *Store) ClaimOwnership(
	ctx context.Context, ownerships []tenure.Ownership,
) ([]tenure.Ownership, error) {
	if err := p.validate(ownerships); err != nil {
		return nil, err
	}
	releasing, cancel := cleanupctx.Context(ctx) // Created up front, so that no release outlasts a future deadline.
	defer cancel()
	if err := p.claiming.Acquire(ctx, 1); err != nil {
		p.releaseRelinquished(releasing, ownerships)
		return nil, context.Cause(ctx)
	}
	defer p.claiming.Release(1)
	type claimant struct {
		group tenure.Group
		owner string
	}
	claims := make(map[claimant][]tenure.Ownership) // nearly always a single group and owner
	etags := make(map[partition]string, len(ownerships))
	for _, o := range ownerships {
		etags[partitionOf(o)] = o.ETag
		if !p.isOutdated(o) && !p.wouldStrand(ctx, o) {
			by := claimant{o.Group, o.OwnerID}
			claims[by] = append(claims[by], o)
		}
	}
	won := make(map[partition]tenure.Ownership, len(ownerships))
	var failures []error
	for by, all := range claims {
		owned, err := p.claim(ctx, by.group, by.owner, all)
		failures = append(failures, err)
		for _, o := range owned {
			if usable, err := p.prepareStart(ctx, o); !usable {
				failures = append(failures, err, o.Release(releasing, tenure.Position{}))
				continue
			}
			at := partitionOf(o.Record())
			p.grant(ctx, o, etags[at])
			won[at] = o.Record()
		}
		if err != nil {
			p.releaseRelinquished(releasing, slices.DeleteFunc(all, func(o tenure.Ownership) bool {
				_, done := won[partitionOf(o)]
				return done
			}))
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

// claim claims partitions, each with the ETag that the Processor knows. Every renewal creates a new claim.
func (p *Store) claim(
	ctx context.Context, group tenure.Group, owner string, claims []tenure.Ownership,
) ([]*etcdstore.Claim, error) {
	ids, known := make([]string, len(claims)), make([]tenure.Ownership, len(claims))
	for i, o := range claims {
		ids[i], known[i] = o.PartitionID, tenure.Ownership{Group: group, PartitionID: o.PartitionID, ETag: o.ETag}
	}
	return p.store.Claim(ctx, group, owner, ids, &etcdstore.ClaimOptions{
		Take: known, Restart: true, Processor: true, Host: p.options.Host,
		Explain: func(string) (reason, previousOwner string) { return p.options.Reason, "" },
	})
}

// validate returns all problems with the ownerships to claim. A malformed ETag is not an error: its claim is lost.
func (p *Store) validate(ownerships []tenure.Ownership) error {
	problems, seen := new(record.Problems), make(map[partition]int, len(ownerships))
	for i, o := range ownerships {
		problems.Element("ownerships", i)
		problems.Group(o.Group)
		problems.Name("PartitionID", o.PartitionID)
		problems.Text("OwnerID", o.OwnerID)
		problems.Ownership(p.session.Keys, o)
		if first, isDuplicate := seen[partitionOf(o)]; isDuplicate {
			problems.Add("PartitionID", o.PartitionID, fmt.Sprintf("a unique partition (duplicate of ownerships[%d])", first))
			continue
		}
		seen[partitionOf(o)] = i
	}
	return problems.Err()
}

// isOutdated reports whether a claim's ETag predates the claim that it would renew. After a lost lease, the Processor
// may know either the ETag that its last claim returned, or a later one from a listing.
func (p *Store) isOutdated(o tenure.Ownership) bool {
	r := p.reader(partitionOf(o))
	if r == nil {
		return false
	}
	owned := r.latest()
	return owned.Err() == nil && owned.Record().OwnerID == o.OwnerID && !r.knows(o.ETag)
}

// prepareStart reports whether a Processor can start at the checkpoint of a partition that the store has claimed.
func (p *Store) prepareStart(ctx context.Context, o *etcdstore.Claim) (usable bool, err error) {
	start, found, unreadable := storeaccess.Claim(o).Start()
	if unreadable != nil {
		p.session.Log.Error("corrupt checkpoint: the partition cannot be claimed until it is repaired or deleted",
			zap.Error(unreadable))
		return false, nil
	}
	if !found {
		err := p.writeFirstCheckpoint(ctx, o)
		return err == nil, err
	}
	if p.lacksOffset(start) {
		p.logMissingOffset(start)
		return false, nil
	}
	if start.Ahead != "" {
		// Processors ignore the list of events that were handled ahead of the position. One could repeat a key's older
		// event and then stop, and the next owner would skip the newer one.
		start.Ahead = ""
		if err := storeaccess.Claim(o).Checkpoint(ctx, start); err != nil {
			return false, err
		}
	}
	return true, nil
}

// grant moves a partition's reader to a new claim. etag is the ETag that the Processor passed. The caller must hold
// p.claiming.
func (p *Store) grant(ctx context.Context, o *etcdstore.Claim, etag string) {
	at := partitionOf(o.Record())
	p.mu.Lock()
	r := p.readers[at]
	was, isResumed := p.resumed[at]
	delete(p.resumed, at)
	p.mu.Unlock()
	switch {
	case r != nil:
	case isResumed, p.options.UnknownReaders:
		if _, known := p.streams.Load(at.group); !known {
			p.readStream(ctx, at.group) // A Processor whose readers are open lists no checkpoints.
		}
		r = resumedReader(was, etag, o, p.streamOf(at.group, nil))
	default:
		r = &reader{}
	}
	r.follow(o, true)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.readers[at] = r
}

// readStream identifies a group's event hub, and caches the result for the group's checkpoints.
func (p *Store) readStream(ctx context.Context, group tenure.Group) string {
	if p.options.Stream == nil {
		return ""
	}
	stream := p.options.Stream(ctx, group)
	p.streams.Store(group, stream)
	return stream
}

// isOfEarlierHub reports whether a checkpoint is known to belong to an event hub other than stream.
func isOfEarlierHub(c tenure.Checkpoint, stream string) bool {
	return c.Position.Generation() != "" && stream != "" && c.Position.Generation() != stream
}

// releaseRelinquished releases the partitions that could not be relinquished. The Processor has stopped, so the store
// must not keep them.
func (p *Store) releaseRelinquished(ctx context.Context, ownerships []tenure.Ownership) {
	var given []*etcdstore.Claim
	for _, o := range ownerships {
		if r := p.reader(partitionOf(o)); r != nil && o.OwnerID == "" && r.knows(o.ETag) {
			given = append(given, r.latest())
		}
	}
	_ = p.store.Release(ctx, given...) // If it fails, the store tries again.
}

// Holds reports whether a claim would only renew an ownership that can still be trusted. It sends no request, so it may
// miss a takeover for up to a third of the lease's TTL. Checkpoints are fenced regardless.
func (p *Store) Holds(o tenure.Ownership) bool {
	r := p.reader(partitionOf(o))
	if r == nil {
		return false
	}
	owned := r.latest()
	return owned.Err() == nil && owned.Record().OwnerID == o.OwnerID && owned.Record().ETag == o.ETag
}

// Release releases partitions, as returned by the Processor's latest claims. It ignores partitions that were lost or
// claimed again. Like [etcdstore.Claim.Release], it keeps trying briefly after ctx is canceled.
func (p *Store) Release(ctx context.Context, ownerships ...tenure.Ownership) error {
	var released []*etcdstore.Claim
	for _, o := range ownerships {
		if r := p.reader(partitionOf(o)); r != nil && r.knows(o.ETag) {
			released = append(released, r.latest())
		}
	}
	return p.store.Release(ctx, released...)
}

// ReleaseAll releases all partitions that the Processor owns, and returns their number. Use it for a Processor that
// stopped without releasing them.
func (p *Store) ReleaseAll(ctx context.Context) (int, error) {
	var all []*etcdstore.Claim
	p.mu.Lock()
	for _, r := range p.readers {
		// After a lost lease, the store may still keep the partition for its owner.
		owned := r.latest()
		if owned.Record().OwnerID != "" && !errors.Is(owned.Err(), tenure.ErrOwnershipLost) {
			all = append(all, owned)
		}
	}
	p.mu.Unlock()
	return len(all), p.store.Release(ctx, all...)
}

// ListCheckpoints returns the group's checkpoints, and omits corrupt ones. If the Processor has claimed a partition but
// not yet written a checkpoint for it, the store assumes that its reader starts from the returned position.
func (p *Store) ListCheckpoints(ctx context.Context, group tenure.Group) ([]tenure.Checkpoint, error) {
	stream := p.readStream(ctx, group)
	kvs, _, err := p.session.List(ctx, group, record.KindCheckpoint)
	if err != nil {
		return nil, err
	}
	checkpoints := make([]tenure.Checkpoint, 0, len(kvs))
	unlisted := p.readersOf(group)
	for _, kv := range kvs {
		_, _, id, err := p.session.Keys.Parse(string(kv.Key))
		var c tenure.Checkpoint
		if err == nil {
			c, err = record.ReadCheckpoint(group, id, kv)
		}
		if err != nil {
			p.session.Log.Error("corrupt checkpoint: the partition cannot be claimed until it is repaired or deleted",
				zap.Error(record.Corrupt(kv, err)))
			continue
		}
		c = p.startIn(stream, c)
		checkpoints = append(checkpoints, c)
		if r := unlisted[id]; r != nil {
			r.listed(kv.ModRevision, record.NullableNumber(c.Position))
			delete(unlisted, id)
		}
	}
	for _, r := range unlisted {
		r.listed(0, nil)
	}
	return checkpoints, nil
}

// readersOf returns the readers of a group by partition.
func (p *Store) readersOf(group tenure.Group) map[string]*reader {
	p.mu.Lock()
	defer p.mu.Unlock()
	readers := make(map[string]*reader)
	for at, r := range p.readers {
		if at.group == group {
			readers[at.id] = r
		}
	}
	return readers
}

// reader returns the reader of a partition, or nil if the Processor has never claimed it.
func (p *Store) reader(at partition) *reader {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.readers[at]
}
