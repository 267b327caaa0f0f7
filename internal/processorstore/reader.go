package processorstore

import (
	"context"
	"errors"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/storeaccess"
	"github.com/tenure-go/tenure/internal/txn"
)

// reader is the reader that a processor has, or had, for a partition. The SDKs never close it, so it outlives renewals,
// lost leases, and even the loss of the partition.
type reader struct {
	mu       sync.Mutex
	owned    *etcdstore.Claim // that the latest claim has won; it may have ended
	claimed  string           // the etag that the processor's own latest claim has returned
	conflict error            // to return once, because another client has written the checkpoint

	// started reports that listings do not tell where the reader is: it has written a checkpoint since the partition came
	// from another owner, or it is from an earlier session.
	started bool

	// After another owner's checkpoint, the reader may still have events from before it. Lower sequence numbers are
	// rejected. While overtaken is set, so are checkpoints that cannot be compared with it. A listing ends that.
	lowest    *int64
	overtaken bool
}

// latest returns the ownership that the latest claim has won.
func (r *reader) latest() *etcdstore.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.owned
}

// knows reports whether a processor may know the reader's ownership by this etag: its own latest claim has returned it,
// or it has listed a later one.
func (r *reader) knows(etag string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	claimed, _ := record.ParseETag(r.claimed)
	revision, ok := record.ParseETag(etag)
	return ok && revision >= claimed
}

// follow continues the reader with the next ownership. returned says that the processor gets its etag.
func (r *reader) follow(next *etcdstore.Claim, returned bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.owned != nil {
		start, _, _ := storeaccess.Claim(next).Start()
		switch storeaccess.Claim(next).WrittenSince(storeaccess.Claim(r.owned)) {
		case storeaccess.WrittenByReader:
		case storeaccess.WrittenByTool:
			r.lowest, r.overtaken, r.conflict = nil, false, conflictOf(next.Record().PartitionID)
		case storeaccess.WrittenByOwner: // Or by a tool while the partition was unowned: the records do not tell.
			r.overtake(start)
			r.conflict = conflictOf(next.Record().PartitionID)
		}
	}
	r.owned = next
	if returned {
		r.claimed = next.Record().ETag
	}
}

// overtake notes a checkpoint that was written while the reader did not own the partition. It is zero if it was
// deleted. The caller must hold the mutex.
func (r *reader) overtake(by tenure.Checkpoint) {
	r.started, r.lowest, r.overtaken = false, record.NullableNumber(by.Position), true
}

// resumedReader returns the reader of a partition that a processor has owned in an earlier session, as was. claimed is
// the etag with which it has claimed the partition now. stream identifies the event hub, or is "".
func resumedReader(was tenure.Ownership, claimed string, next *etcdstore.Claim, stream string) *reader {
	r := &reader{}
	start, found, _ := storeaccess.Claim(next).Start()
	isOpen := was.OwnerID != "" && claimed == was.ETag // Otherwise the processor knows that it has lost the partition.
	switch {
	case !found:
	case isOfEarlierHub(start, stream):
		r.overtake(tenure.Checkpoint{}) // Nothing tells which of the two hubs the reader has opened.
	case start.OwnerID != next.Record().OwnerID:
		r.overtake(start)
		if revision, _ := record.ParseETag(was.ETag); storeaccess.Claim(next).Expected() < revision {
			// The reader may have started there, so only a lower sequence number proves that it has not.
			r.overtaken = false
		} else if isOpen {
			r.conflict = conflictOf(was.PartitionID)
		}
	}
	r.started = isOpen && r.overtaken
	return r
}

// listed tells the reader about a listed checkpoint, whose revision is 0 if there is none. Unless the reader has
// started, it starts from there.
func (r *reader) listed(revision int64, sequenceNumber *int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	expected := storeaccess.Claim(r.owned).Expected()
	isLower := r.lowest != nil && sequenceNumber != nil && *sequenceNumber < *r.lowest // The hub was created again.
	switch {
	case r.started:
	case revision > expected:
		r.lowest, r.overtaken, r.conflict = sequenceNumber, r.owned.Err() != nil, nil
		storeaccess.Claim(r.owned).Expect(revision)
	case isLower, revision == expected && r.overtaken && r.owned.Err() == nil:
		r.lowest, r.overtaken, r.conflict = sequenceNumber, false, nil
	}
}

// admit returns the ownership under which a checkpoint may be written, or an error that rejects it.
func (r *reader) admit(at tenure.Checkpoint) (*etcdstore.Claim, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.checkPosition(at)
	if err == nil {
		err = r.conflict
	}
	r.conflict = nil // Either error tells the program that the checkpoint has changed.
	if err != nil && r.overtaken {
		r.started = false // It may close the reader, and start another one.
	}
	return r.owned, err
}

// checkPosition returns an error if a checkpoint may be before that of another owner. The caller must hold the mutex.
func (r *reader) checkPosition(at tenure.Checkpoint) error {
	isComparable := r.lowest != nil && at.Position.HasSequenceNumber() // Offsets are opaque.
	switch {
	case isComparable && at.Position.SequenceNumber() < *r.lowest:
		return fmt.Errorf("%w: sequence number %d is below %d, which another owner of partition %.128q has reached: "+
			"the event comes from a reader of an earlier ownership", tenure.ErrOwnershipLost,
			at.Position.SequenceNumber(), *r.lowest, at.PartitionID)
	case !isComparable && r.overtaken:
		return fmt.Errorf("%w: the checkpoint of partition %.128q has changed since its reader started, and cannot be "+
			"compared with this one: close the reader, and start again at the listed checkpoint", tenure.ErrOwnershipLost,
			at.PartitionID)
	}
	return nil
}

func conflictOf(partition string) error {
	return fmt.Errorf("%w: partition %.128q", tenure.ErrCheckpointConflict, partition)
}

// UpdateCheckpoint writes a checkpoint for a partition that the processor owns, or that is unowned. Errors:
//   - [tenure.ErrOwnershipLost]: another consumer owns the partition, or has owned it since this reader started.
//   - [tenure.ErrCheckpointConflict], once: another client has written the checkpoint. The next write replaces it.
//   - the others of [etcdstore.Claim.Checkpoint].
func (p *Store) UpdateCheckpoint(ctx context.Context, at tenure.Checkpoint) error {
	r := p.reader(partition{at.Group, at.PartitionID})
	if at.Position.Generation() == "" && p.options.Stream != nil {
		at.Position = at.Position.WithGeneration(p.streamOf(at.Group, r))
	}
	if p.options.UnfencedCheckpoints {
		for {
			if err := p.store.SetCheckpoint(ctx, at); !errors.Is(err, tenure.ErrCheckpointConflict) {
				return err
			}
		}
	}
	if r == nil {
		return p.writeUnowned(ctx, nil, at) // For example, a program sets start positions before the first processor runs.
	}
	for {
		owned, err := r.admit(at)
		if err != nil {
			return err
		}
		err = storeaccess.Claim(owned).Checkpoint(ctx, at)
		switch {
		case err == nil:
			r.mu.Lock()
			r.started = true
			r.mu.Unlock()
			return nil
		case errors.Is(err, tenure.ErrCheckpointConflict):
			_, claiming := p.claimAgain(ctx, r, owned) // The next write replaces the checkpoint that this one has found.
			return errors.Join(err, claiming)
		case !errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrOutcomeUnknown):
			return err
		}
		goesOn, claiming := p.claimAgain(ctx, r, owned)
		if claiming != nil {
			return errors.Join(err, claiming)
		}
		if !goesOn {
			// The processor has released the partition, or the record was deleted, while its program still handles
			// events. Its checkpoints count until there is another owner, so that this one does not repeat them.
			return p.writeUnowned(ctx, r, at)
		}
	}
}

// streamOf returns the event hub to which a reader's checkpoints belong. If the store does not know the group's hub,
// they continue the checkpoint that the claim has found. r may be nil.
func (p *Store) streamOf(group tenure.Group, r *reader) string {
	known, _ := p.streams.Load(group)
	if stream, _ := known.(string); stream != "" || r == nil {
		return stream
	}
	start, _, _ := storeaccess.Claim(r.latest()).Start()
	return start.Position.Generation()
}

// claimAgain reports whether the reader has another ownership than the one that has ended: the processor has renewed
// its claim meanwhile, or the store has kept the partition, after a conflict or a lost lease.
func (p *Store) claimAgain(ctx context.Context, r *reader, ended *etcdstore.Claim) (bool, error) {
	if p.claiming.Acquire(ctx, 1) != nil { // A renewal may be in flight.
		return false, context.Cause(ctx)
	}
	defer p.claiming.Release(1)
	owned := r.latest()
	was := owned.Record()
	if owned != ended || was.OwnerID == "" || errors.Is(owned.Err(), tenure.ErrOwnershipLost) {
		return owned != ended, nil
	}
	next, err := p.claim(ctx, was.Group, was.OwnerID, []tenure.Ownership{was})
	if len(next) == 0 {
		return false, err
	}
	r.follow(next[0], false)
	if errors.Is(ended.Err(), tenure.ErrCheckpointConflict) {
		r.mu.Lock()
		r.conflict = nil // The caller returns it.
		r.mu.Unlock()
	}
	return true, nil
}

// writeUnowned writes a checkpoint if the partition has no owner. If it had a reader, r, the checkpoint must be the one
// that the reader knows, or have been written by this store.
func (p *Store) writeUnowned(ctx context.Context, r *reader, at tenure.Checkpoint) error {
	ownership, checkpoint := p.session.Keys.Partition(at.Group, at.PartitionID)
	if err := record.Validate(at.Group).Err(); err != nil {
		return err
	}
	reads := []clientv3.Op{clientv3.OpGet(ownership), clientv3.OpGet(checkpoint)}
	answer, err := p.session.Txn.Commit(ctx, nil, reads, nil)
	if err != nil {
		return err
	}
	lost := fmt.Errorf("%w: partition %.128q has another owner", tenure.ErrOwnershipLost, at.PartitionID)
	if answer.Record(0) != nil {
		return lost
	}
	found := answer.Record(1)
	if r != nil {
		isOwn := p.session.IsOwn(record.WriteID(found))
		if err := r.admitUnowned(at, found.GetModRevision(), found.GetValue(), isOwn); err != nil {
			return err
		}
	}
	unchanged := []clientv3.Cmp{txn.Unchanged(ownership, 0), txn.Unchanged(checkpoint, found.GetModRevision())}
	err = p.store.SetCheckpoint(ctx, at, clientv3.OpTxn(unchanged, nil, nil))
	if failed, isCompare := errors.AsType[*tenure.CompareError](err); isCompare {
		if failed.Key == ownership {
			return txn.UnknownIf(errors.Is(err, tenure.ErrOutcomeUnknown), lost)
		}
		return txn.UnknownIf(errors.Is(err, tenure.ErrOutcomeUnknown), conflictOf(at.PartitionID))
	}
	return err
}

// admitUnowned returns an error if a checkpoint may not replace the stored one, whose revision is 0 if there is none.
// Concurrent calls may have been admitted before one of them found another owner's checkpoint, so it checks the
// position again.
func (r *reader) admitUnowned(at tenure.Checkpoint, revision int64, value []byte, isOwn bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	expected := storeaccess.Claim(r.owned).Expected()
	claim, _ := record.ParseETag(r.owned.Record().ETag)
	switch {
	case isOwn, revision == expected && revision < claim:
	case revision > 0 && revision < expected: // Another call has read a later one.
		return conflictOf(at.PartitionID)
	default: // It was written after the claim, even if a listing has shown it.
		stored, _, _ := record.DecodeCheckpoint(value)
		r.overtake(stored)
		r.overtaken = revision > 0 // Otherwise there is nothing to move back.
		if revision != expected {
			storeaccess.Claim(r.owned).Expect(revision)
			return conflictOf(at.PartitionID)
		}
	}
	return r.checkPosition(at)
}
