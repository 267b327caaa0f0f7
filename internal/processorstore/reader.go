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

// reader tracks a Processor's current or former reader of a partition. The SDKs never close a reader, so it outlives
// renewals, lost leases, and even the loss of the partition.
type reader struct {
	mu       sync.Mutex
	owned    *etcdstore.Claim // won by the latest claim; it may have ended
	claimed  string           // the ETag returned by the Processor's own latest claim
	conflict error            // returned once, because another client wrote the checkpoint

	// started is set when listings no longer indicate the reader's position: it has written a checkpoint since the
	// partition moved from another owner, or it belongs to an earlier session.
	started bool

	// After another owner's checkpoint, the reader may still hold older events. Sequence numbers below lowest are
	// rejected. While overtaken is set, so are checkpoints that are not comparable with lowest. A listing clears it.
	lowest    *int64
	overtaken bool
}

// latest returns the reader's most recent claim.
func (r *reader) latest() *etcdstore.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.owned
}

// knows reports whether the Processor may know the reader's claim by this ETag: it is the one that its own latest claim
// returned, or a later one from a listing.
func (r *reader) knows(etag string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	claimed, _ := record.ParseETag(r.claimed)
	revision, ok := record.ParseETag(etag)
	return ok && revision >= claimed
}

// follow moves the reader to its next claim. returned reports whether the claim's ETag is returned to the Processor.
func (r *reader) follow(next *etcdstore.Claim, returned bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.owned != nil {
		start, _, _ := storeaccess.Claim(next).Start()
		switch storeaccess.Claim(next).WrittenSince(storeaccess.Claim(r.owned)) {
		case storeaccess.WrittenByReader:
		case storeaccess.WrittenByTool:
			r.lowest, r.overtaken, r.conflict = nil, false, conflictOf(next.Record().PartitionID)
		case storeaccess.WrittenByOwner: // Or by a tool while the partition was unowned, which looks the same.
			r.overtake(start)
			r.conflict = conflictOf(next.Record().PartitionID)
		}
	}
	r.owned = next
	if returned {
		r.claimed = next.Record().ETag
	}
}

// overtake records a checkpoint that was written while the reader did not own the partition. by is zero if the
// checkpoint was deleted. The caller must hold the mutex.
func (r *reader) overtake(by tenure.Checkpoint) {
	r.started, r.lowest, r.overtaken = false, record.NullableNumber(by.Position), true
}

// resumedReader returns the reader of a partition that the Processor owned in an earlier session. was is its ownership
// from that session, and claimed is the ETag that it passed to the new claim. stream identifies the event hub, or is
// "".
func resumedReader(was tenure.Ownership, claimed string, next *etcdstore.Claim, stream string) *reader {
	r := &reader{}
	start, found, _ := storeaccess.Claim(next).Start()
	isOpen := was.OwnerID != "" && claimed == was.ETag // Otherwise the Processor knows that it lost the partition.
	switch {
	case !found:
	case isOfEarlierHub(start, stream):
		r.overtake(tenure.Checkpoint{}) // The reader may have opened either hub.
	case start.OwnerID != next.Record().OwnerID:
		r.overtake(start)
		if revision, _ := record.ParseETag(was.ETag); storeaccess.Claim(next).Expected() < revision {
			// The reader may have started at that checkpoint. Only a lower sequence number proves otherwise.
			r.overtaken = false
		} else if isOpen {
			r.conflict = conflictOf(was.PartitionID)
		}
	}
	r.started = isOpen && r.overtaken
	return r
}

// listed updates the reader with a listed checkpoint, whose revision is 0 if there is none. A reader that has not
// started yet starts from it.
func (r *reader) listed(revision int64, sequenceNumber *int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	expected := storeaccess.Claim(r.owned).Expected()
	isLower := r.lowest != nil && sequenceNumber != nil && *sequenceNumber < *r.lowest // The hub was recreated.
	switch {
	case r.started:
	case revision > expected:
		r.lowest, r.overtaken, r.conflict = sequenceNumber, r.owned.Err() != nil, nil
		storeaccess.Claim(r.owned).Expect(revision)
	case isLower, revision == expected && r.overtaken && r.owned.Err() == nil:
		r.lowest, r.overtaken, r.conflict = sequenceNumber, false, nil
	}
}

// admit returns the claim under which a checkpoint may be written, or an error that rejects the checkpoint.
func (r *reader) admit(at tenure.Checkpoint) (*etcdstore.Claim, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.checkPosition(at)
	if err == nil {
		err = r.conflict
	}
	r.conflict = nil // Either error tells the program that the checkpoint has changed.
	if err != nil && r.overtaken {
		r.started = false // The program may close the reader and start another one.
	}
	return r.owned, err
}

// checkPosition returns an error if a checkpoint may precede another owner's. The caller must hold the mutex.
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

// UpdateCheckpoint writes a checkpoint for a partition that the Processor owns, or that is unowned. Errors:
//   - [tenure.ErrOwnershipLost]: another consumer owns the partition, or has owned it since this reader started.
//   - [tenure.ErrCheckpointConflict], once: another client wrote the checkpoint. The next write replaces it.
//   - any other error of [etcdstore.Claim.Checkpoint].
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
		return p.writeUnowned(ctx, nil, at) // For example, a program sets start positions before any Processor runs.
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
			_, claiming := p.claimAgain(ctx, r, owned) // The next write replaces the conflicting checkpoint.
			return errors.Join(err, claiming)
		case !errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrOutcomeUnknown):
			return err
		}
		goesOn, claiming := p.claimAgain(ctx, r, owned)
		if claiming != nil {
			return errors.Join(err, claiming)
		}
		if !goesOn {
			// The Processor released the partition, or the record was deleted, while the program is still handling
			// events. Accept its checkpoints until there is a new owner, so that the new owner does not repeat those
			// events.
			return p.writeUnowned(ctx, r, at)
		}
	}
}

// streamOf returns the event hub to which a reader's checkpoints belong. If the store does not know the group's hub,
// they inherit the generation of the checkpoint that the claim found. r may be nil.
func (p *Store) streamOf(group tenure.Group, r *reader) string {
	known, _ := p.streams.Load(group)
	if stream, _ := known.(string); stream != "" || r == nil {
		return stream
	}
	start, _, _ := storeaccess.Claim(r.latest()).Start()
	return start.Position.Generation()
}

// claimAgain reports whether the reader has a claim that replaces the ended one. Either the Processor has renewed its
// claim in the meantime, or the store kept the partition after a conflict or a lost lease, and claimAgain claims it.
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

// writeUnowned writes a checkpoint if the partition is unowned. If r is not nil, the stored checkpoint must be the one
// that the reader expects, or one that this store wrote.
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
	if r == nil && found != nil && p.options.UnknownReaders {
		return fmt.Errorf("%w: partition %.128q has a checkpoint, and this client has not claimed it",
			tenure.ErrOwnershipLost, at.PartitionID)
	}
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
// It rechecks the position, because concurrent calls may have been admitted before one of them found another owner's
// checkpoint.
func (r *reader) admitUnowned(at tenure.Checkpoint, revision int64, value []byte, isOwn bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	expected := storeaccess.Claim(r.owned).Expected()
	claim, _ := record.ParseETag(r.owned.Record().ETag)
	switch {
	case isOwn, revision == expected && revision < claim:
	case revision > 0 && revision < expected: // Another call has read a later one.
		return conflictOf(at.PartitionID)
	default: // It was written after the claim, even if a listing has returned it.
		stored, _, _ := record.DecodeCheckpoint(value)
		r.overtake(stored)
		r.overtaken = revision > 0 // Without a checkpoint, there is nothing to rewind.
		if revision != expected {
			storeaccess.Claim(r.owned).Expect(revision)
			return conflictOf(at.PartitionID)
		}
	}
	return r.checkPosition(at)
}
