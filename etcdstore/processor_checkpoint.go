package etcdstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/internal/validate"
)

// ListCheckpoints returns the group's checkpoints, at most one per partition. It logs and omits corrupt ones, whose
// partitions cannot be claimed.
//
// Call it after claiming a partition and before starting its reader. The store assumes that a reader may start at each
// listed checkpoint, and at the default position in the other partitions. To only look at the checkpoints, use
// [Store.ListCheckpoints].
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (p *ProcessorStore) ListCheckpoints(ctx context.Context, name tenure.Group) ([]tenure.Checkpoint, error) {
	if err := validate.Group(name).Err(); err != nil {
		return nil, err
	}

	before := p.versions(name)
	hub := p.askHub(ctx, name)
	kvs, _, err := p.session.List(ctx, name, record.KindCheckpoint)
	if err != nil {
		return nil, err
	}

	checkpoints := make([]tenure.Checkpoint, 0, len(kvs))
	found := make(map[string]sighting, len(kvs))
	for _, kv := range kvs {
		_, _, id, err := p.session.Keys.Parse(string(kv.Key))
		var c tenure.Checkpoint
		if err == nil {
			found[id] = p.sightingOf(kv)
			c, err = record.ReadCheckpoint(name, id, kv)
		}

		if err != nil {
			p.logCorrupt(record.Corrupt(kv, err))
			continue
		}

		checkpoints = append(checkpoints, p.startIn(hub, c))
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	// The listing also concerns known partitions that it lacks: their checkpoints may have been deleted.
	g := p.group(name)
	for id := range before {
		p.list(g, id, found[id], hub, before)
	}

	for id, s := range found {
		if g.readers[id] == nil {
			p.list(g, id, s, hub, before)
		}
	}

	// In all other partitions, a reader may now start at the default position.
	if g.absent == nil {
		g.absent = &fence{}
	}

	g.absent.list(sighting{}, hub)

	return checkpoints, nil
}

// ReadCheckpoint is [ProcessorStore.ListCheckpoints] for one partition. If its checkpoint is corrupt, the error is
// [tenure.ErrCorruptRecord].
func (p *ProcessorStore) ReadCheckpoint(
	ctx context.Context, name tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	if err := validatePartition(name, id); err != nil {
		return c, false, err
	}

	before := p.versions(name)
	hub := p.askHub(ctx, name)
	c, kv, err := p.getCheckpoint(ctx, name, id)
	if err != nil {
		return c, false, err
	}

	p.mu.Lock()
	p.list(p.group(name), id, p.sightingOf(kv), hub, before)
	p.mu.Unlock()

	return p.startIn(hub, c), kv != nil, nil
}

// PeekCheckpoint returns a partition's checkpoint as it is stored. Unlike [ProcessorStore.ReadCheckpoint], it does not
// assume that a reader starts there.
func (p *ProcessorStore) PeekCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	if err := validatePartition(group, id); err != nil {
		return c, false, err
	}

	c, kv, err := p.getCheckpoint(ctx, group, id)

	return c, kv != nil, err
}

// validatePartition returns all problems with the arguments that name a partition.
func validatePartition(group tenure.Group, id string) error {
	problems := validate.Group(group)
	problems.At("id").Name("", id)

	return problems.Err()
}

// getCheckpoint returns a partition's checkpoint and its record, which is nil if there is none.
func (p *ProcessorStore) getCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, kv *mvccpb.KeyValue, err error) {
	ctx, leave, err := p.session.Enter(ctx)
	if err != nil {
		return c, nil, err
	}
	defer leave()

	kv, err = p.session.Txn.Record(ctx, p.session.Keys.Key(group, record.KindCheckpoint, id))
	if err != nil || kv == nil {
		return c, nil, err
	}

	if c, err = record.ReadCheckpoint(group, id, kv); err != nil {
		return c, nil, record.Corrupt(kv, err)
	}

	return c, kv, nil
}

// sightingOf describes a checkpoint's record, which may be nil or corrupt.
func (p *ProcessorStore) sightingOf(kv *mvccpb.KeyValue) sighting {
	c, id, err := record.DecodeCheckpoint(kv.GetValue())
	if err != nil {
		return sighting{revision: kv.GetModRevision()}
	}

	return sighting{position: c.Position, revision: kv.ModRevision, isOwn: p.session.IsOwn(id)}
}

// versions returns the version of each fence of a group, by partition ID. Call it before a listing is sent.
func (p *ProcessorStore) versions(name tenure.Group) map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()

	versions := make(map[string]int)
	for id, r := range p.group(name).readers {
		versions[id] = r.fence.version()
	}

	return versions
}

// list shows a partition's fence a listed checkpoint. before is the result of versions. The caller must hold the mutex.
func (p *ProcessorStore) list(g *processorGroup, id string, s sighting, hub string, before map[string]int) {
	// Suppose that etcd lists checkpoint 10, and before the response arrives, a claim shows the fence 20. The fence would
	// take the 10 for a reset. So if the fence has changed since the listing was sent, only the listing's hub counts.
	version, existed := before[id]
	if r := g.readers[id]; r != nil && (!existed || version != r.fence.version()) {
		if hub == g.hub {
			r.fence.listStale(hub)
		}

		return
	}

	// Without the hub's own response, the reader is in the hub of the checkpoint at which it starts.
	hub = cmp.Or(hub, s.position.Generation())
	r := g.reader(id)

	// A Processor lists all checkpoints to open one partition. It does not open those that it has lost. But the process
	// may have gone on to read this one without a claim, and must not stay rejected then.
	isLost := r.ownership.claim != nil && !r.ownership.isKept()
	needsListing := r.fence.isNewHub(hub) || r.fence.state == stranded
	if isLost && !needsListing {
		return
	}

	// An earlier listing had no checkpoint, so a reader without a claim may have started at the latest event. Nothing
	// shows that this checkpoint moves it back.
	isFirstCheckpoint := r.fence.known.IsZero() && s.revision != 0 && !s.isOwn
	mayReadUnclaimed := r.ownership.claim == nil && g.absent != nil
	if mayReadUnclaimed && isFirstCheckpoint {
		r.fence.lowerCeiling(tenure.Position{})
	}

	r.fence.list(s, hub)
	if p.mayRewind(r) && r.fence.state == starting {
		r.fence.floor = tenure.Position{}
	}
}

// mayRewind reports whether the process may move back a checkpoint that it has seen. The SDKs' contract lets a program
// set positions without owning anything, and the last write wins.
func (p *ProcessorStore) mayRewind(r *reader) bool {
	return r.ownership.claim == nil && !p.options.ForwardOnly
}

// UpdateCheckpoint writes a checkpoint for a partition that the process owns, or that is unowned, and returns when it
// is durable. The checkpoint needs a Group, a PartitionID, and a Position or EmptyOffset. It replaces the stored one as
// a whole. Errors:
//   - [tenure.ErrInvalidArgument], before any request is sent.
//   - [tenure.ErrOwnershipLost]: another consumer owns the partition or has moved its checkpoint past this one, or the
//     reader's event hub has been recreated.
//   - [tenure.ErrCheckpointConflict], once: another client wrote the checkpoint, or this one may be an old reader's.
//   - any other error of [Claim.Checkpoint].
//
// After ErrOwnershipLost or ErrCheckpointConflict, close the reader. With [ProcessorOptions].UnfencedCheckpoints,
// neither occurs.
func (p *ProcessorStore) UpdateCheckpoint(ctx context.Context, at tenure.Checkpoint) error {
	// An invalid checkpoint must not reach the fence, which would take it for a reader's and report its one conflict.
	if err := p.store.validateCheckpoint(at); err != nil {
		return err
	}

	if p.options.UnfencedCheckpoints {
		return p.writeUnfenced(ctx, at)
	}

	for {
		r, claim := p.readerAndClaim(at)

		// Python's receive with a partition ID never claims, and neither does a program that sets start positions.
		if claim == nil {
			return p.writeUnowned(ctx, at)
		}

		hasEnded, err := p.writeUnder(ctx, r, claim, at)
		if !hasEnded {
			return err
		}

		// A claim also ends when the Processor renews it, when the lease is lost, or when a tool writes the checkpoint. The
		// process may still own the partition then, so try again under the next claim.
		isReplaced, claimErr := p.claimAgain(ctx, r, claim, time.Now())
		if claimErr != nil {
			return errors.Join(err, claimErr)
		}

		// The Processor has released the partition, or the record was deleted, while the program is still handling events.
		// Accept its checkpoints until there is a new owner, so that the new owner does not repeat those events.
		if !isReplaced {
			return p.writeUnowned(ctx, at)
		}
	}
}

// readerAndClaim returns the reader of a checkpoint's partition and its latest claim. Either may be nil.
func (p *ProcessorStore) readerAndClaim(at tenure.Checkpoint) (*reader, *Claim) {
	p.mu.Lock()
	defer p.mu.Unlock()

	g := p.groups[at.Group]
	if g == nil || g.readers[at.PartitionID] == nil {
		return nil, nil
	}

	r := g.readers[at.PartitionID]

	return r, r.ownership.claim
}

// writeUnder writes a checkpoint under a claim. If hasEnded is true, nothing was written because the claim has ended or
// the checkpoint has changed. The next claim then shows the fence what has happened.
func (p *ProcessorStore) writeUnder(
	ctx context.Context, r *reader, claim *Claim, at tenure.Checkpoint,
) (hasEnded bool, err error) {
	if err := claim.Err(); errors.Is(err, tenure.ErrOwnershipLost) {
		return true, err
	}

	p.mu.Lock()
	at.Position = p.withHub(at, &r.fence)
	err = p.admit(r, at)
	changes := r.fence.changes
	p.mu.Unlock()

	if err != nil {
		return false, err
	}

	if err := claim.WriteCheckpoint(ctx, at); err != nil {
		isRejected := errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrCheckpointConflict)
		return isRejected && !errors.Is(err, tenure.ErrOutcomeUnknown), err
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	r.fence.store(at.Position, changes)

	return false, nil
}

// withHub returns a checkpoint's position with the hub that its reader has opened. The caller must hold the mutex.
func (p *ProcessorStore) withHub(at tenure.Checkpoint, f *fence) tenure.Position {
	if at.Position.Generation() != "" || p.options.Stream == nil {
		return at.Position
	}

	return at.Position.WithGeneration(cmp.Or(f.hub, p.group(at.Group).hub, f.known.Generation()))
}

// admit returns an error if a reader may not write a checkpoint. The caller must hold the mutex.
func (p *ProcessorStore) admit(r *reader, at tenure.Checkpoint) error {
	r.state = r.state.next(triedToWrite)

	// The reader's hub is gone. Only a listing starts one at the new hub's first event.
	if !isSameHub(r.fence.hub, p.group(at.Group).hub) {
		return fmt.Errorf("%w: the event hub of partition %.128q has been recreated: close the reader, and start again at "+
			"the listed checkpoint", tenure.ErrOwnershipLost, at.PartitionID)
	}

	switch r.fence.admit(at.Position) {
	case belowFloor:
		return errMovesBack(at, r.fence.floor)
	case incomparable:
		return fmt.Errorf("%w: the checkpoint of partition %.128q has changed since its reader started, and cannot be "+
			"compared with this one: close the reader, and start again at the listed checkpoint", tenure.ErrOwnershipLost,
			at.PartitionID)
	case conflicts:
		return errConflict(at)
	case admitted:
	}

	return nil
}

func errMovesBack(at tenure.Checkpoint, reached tenure.Position) error {
	return fmt.Errorf("%w: sequence number %d is below %d, which partition %.128q has reached: close the reader, or "+
		"rewind with tenure checkpoint reset", tenure.ErrOwnershipLost, at.Position.SequenceNumber(),
		reached.SequenceNumber(), at.PartitionID)
}

func errOwned(at tenure.Checkpoint) error {
	return fmt.Errorf("%w: partition %.128q has another owner", tenure.ErrOwnershipLost, at.PartitionID)
}

func errConflict(at tenure.Checkpoint) error {
	return fmt.Errorf("%w: the checkpoint or the event hub of partition %.128q has changed since its reader started: "+
		"close the reader, and start again at the listed checkpoint", tenure.ErrCheckpointConflict, at.PartitionID)
}

// writeUnowned writes a checkpoint if the partition has no ownership record.
func (p *ProcessorStore) writeUnowned(ctx context.Context, at tenure.Checkpoint) error {
	p.knownHub(ctx, at.Group)
	r := p.unownedReader(at)
	if r.unowned.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}

	defer r.unowned.Release(1)

	return p.replaceUnowned(ctx, r, at)
}

// unownedReader returns the reader of a partition to which the process writes without a claim.
func (p *ProcessorStore) unownedReader(at tenure.Checkpoint) *reader {
	p.mu.Lock()
	defer p.mu.Unlock()

	// A process that has never listed the checkpoint has no reader, and sets a position. There is nothing to remember.
	g := p.group(at.Group)
	mayHaveReader := g.absent != nil || p.options.UnknownReaders
	if g.readers[at.PartitionID] == nil && !mayHaveReader {
		return &reader{state: readerTool, unowned: semaphore.NewWeighted(1)}
	}

	return g.reader(at.PartitionID)
}

// replaceUnowned reads a partition's records, and writes a checkpoint unless they change in the meantime. The caller
// must hold r.unowned.
func (p *ProcessorStore) replaceUnowned(ctx context.Context, r *reader, at tenure.Checkpoint) error {
	ownershipKey, checkpointKey := p.session.Keys.Partition(at.Group, at.PartitionID)
	reads := []clientv3.Op{clientv3.OpGet(ownershipKey), clientv3.OpGet(checkpointKey)}

	response, err := p.session.Txn.Commit(ctx, nil, reads, nil)
	if err != nil {
		return err
	}

	hasOwnership := response.Record(0) != nil
	found := p.sightingOf(response.Record(1))

	p.mu.Lock()
	if hasOwnership {
		r.state = r.state.next(gotOwner)
		p.mu.Unlock()

		return errOwned(at)
	}

	// A reader that is older than the store has opened the hub of its earlier checkpoints, not necessarily today's.
	if r.state != readerTool && r.fence.hub == "" {
		r.fence.hub = found.position.Generation()
	}

	r.fence.see(found, foundOwners)
	at.Position = p.withHub(at, &r.fence)
	err = p.admitUnowned(r, at)
	changes := r.fence.changes
	p.mu.Unlock()

	if err != nil {
		return err
	}

	// There is no claim to fence this write. If another process claimed the partition or wrote its checkpoint after our
	// read, the verdict above would be out of date, so both records must be unchanged.
	unchanged := []clientv3.Cmp{txn.Unchanged(ownershipKey, 0), txn.Unchanged(checkpointKey, found.revision)}
	err = p.store.SetCheckpoint(ctx, at, clientv3.OpTxn(unchanged, nil, nil))
	if failed, isCompare := errors.AsType[*tenure.CompareError](err); isCompare {
		rejection := errConflict(at)
		if failed.Key == ownershipKey {
			rejection = errOwned(at)
		}

		return txn.UnknownIf(errors.Is(err, tenure.ErrOutcomeUnknown), rejection)
	}

	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	r.fence.store(at.Position, changes)
	if r.ownership.claim == nil && r.state != readerTool {
		r.state = r.state.next(wroteWithoutClaim)
		p.startBackground()
	}

	return nil
}

// admitUnowned returns an error if a checkpoint may not replace the one that the fence has just seen. The caller must
// hold the mutex.
func (p *ProcessorStore) admitUnowned(r *reader, at tenure.Checkpoint) error {
	if p.options.ForwardOnly && isBefore(at.Position, r.fence.known) {
		r.fence.reject()
		return errMovesBack(at, r.fence.known)
	}

	// Readers move forward, so a position below the process's own latest one is not a reader's: the program rewinds the
	// partition. It knows that the checkpoint changes, so the fence continues as after a reported conflict.
	isRewind := p.mayRewind(r) && isBefore(at.Position, r.fence.written)
	if r.state == readerTool || isRewind {
		r.fence.reject()
		return nil
	}

	return p.admit(r, at)
}

// writeUnfenced implements [ProcessorOptions].UnfencedCheckpoints.
func (p *ProcessorStore) writeUnfenced(ctx context.Context, at tenure.Checkpoint) error {
	p.mu.Lock()
	at.Position = p.withHub(at, &p.group(at.Group).reader(at.PartitionID).fence)
	p.mu.Unlock()

	// A conflict means that another client has written after a copy whose response was lost. The last write must win.
	for {
		if err := p.store.SetCheckpoint(ctx, at); !errors.Is(err, tenure.ErrCheckpointConflict) {
			return err
		}
	}
}
