package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/internal/validate"
)

// write is a pending checkpoint of a claim.
type write struct {
	userOps

	owner   *Claim
	at      tenure.Checkpoint
	release bool // release the partition in the same transaction

	// Set only when the write is sent, because most writes that queue for long are superseded:
	id       string // the record's WriteID
	expected int64  // ModRevision of the checkpoint that it replaces

	// For the pipeline:
	queue      *queue
	superseded []*write   // earlier queued writes, which are never sent
	done       chan error // from [pipeline.sendAll] to [Store.await]
}

// isPlain reports whether the write carries no user operations.
func (w *write) isPlain() bool { return len(w.ops)+len(w.compares) == 0 }

// supersedes reports whether the write makes an earlier one of the same claim redundant.
func (w *write) supersedes(earlier *write) bool {
	return w.isPlain() && earlier.isPlain() && !earlier.release
}

// Checkpoint records the position up to which the partition has been handled. It returns when the checkpoint is
// durable. The last call wins, even if its position is lower. The position must not be zero. It replaces the stored
// checkpoint as a whole, so the other fields of a [tenure.Checkpoint] are empty afterwards.
//
// Concurrent calls are batched. If several checkpoints of a partition are queued, the store sends only the newest,
// which supersedes the others. A checkpoint with ops is never superseded, and is applied at most once.
//
// ops are etcd operations that are applied atomically with the checkpoint. They must not access the group's keys. To
// add compares, pass a [clientv3.OpTxn] without an Else: if one of its compares fails, nothing is written.
//
// Transient failures are retried until ctx is canceled. Errors:
//   - [tenure.ErrOwnershipLost]: nothing was written. Stop handling the partition.
//   - [tenure.ErrCheckpointConflict]: nothing was written, because a client that does not own the partition, such as an
//     operator's tool, wrote the checkpoint. The claim has ended. Claim the partition again and resume from the new
//     [Claim.Start].
//   - [tenure.ErrCompareFailed]: nothing was written, because a compare in ops failed.
//   - ctx's error, with [tenure.ErrOutcomeUnknown] if the checkpoint may have been written, or may still be.
//   - [tenure.ErrInvalidArgument], [tenure.ErrPermissionDenied], [tenure.ErrClosed], and etcd's own errors for invalid
//     ops.
//
// "Nothing was written" does not hold if the error also matches [tenure.ErrOutcomeUnknown]: an earlier attempt may have
// succeeded, and another writer may have overwritten it since.
func (o *Claim) Checkpoint(ctx context.Context, at tenure.Position, ops ...clientv3.Op) error {
	return o.write(ctx, tenure.Checkpoint{Position: at}, false, ops)
}

// WriteCheckpoint is like [Claim.Checkpoint], but writes a whole checkpoint. The store sets OwnerID and
// LastModifiedTime. Group and PartitionID must be empty or the claim's, and Ahead and Retries must be empty or have the
// format of docs/wire-format.md. Otherwise the error is [tenure.ErrInvalidArgument].
//
// The next owner believes Ahead, Ledger, Retries and Finished, and may skip events because of them. So build each
// checkpoint from your own state, and do not copy fields that you do not maintain from [Claim.StartCheckpoint].
func (o *Claim) WriteCheckpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	return o.write(ctx, at, false, ops)
}

// write validates a checkpoint, and waits until etcd has applied or rejected its transaction, which is [write.cond].
// With release, the same transaction deletes the ownership record.
func (o *Claim) write(ctx context.Context, at tenure.Checkpoint, release bool, ops []clientv3.Op) error {
	s := o.store
	began := time.Now()
	namesPartition := at.Group != (tenure.Group{}) || at.PartitionID != ""
	if namesPartition && (at.Group != o.record.Group || at.PartitionID != o.record.PartitionID) {
		return &tenure.ArgumentError{Field: "at", Value: at.String(), Want: "a checkpoint of " + o.record.String()}
	}

	at.Group = o.record.Group
	at.PartitionID = o.record.PartitionID
	at.OwnerID = o.record.OwnerID
	w := &write{owner: o, queue: &o.queue, release: release}

	// After a timeout, the caller may reuse its slices while the write is still being sent.
	if err := w.add(txn.CloneOps(ops)); err != nil {
		return err
	}

	if err := s.validateCheckpoint(at); err != nil {
		return err
	}

	w.finish(s, at)
	at.LastModifiedTime = began
	w.at = cloneCheckpoint(at)
	err := s.await(ctx, w)
	s.meters.countCheckpoint(began, err)
	return err
}

// cloneCheckpoint returns a deep copy, so that the store shares no memory with its caller. After a timeout, for
// example, the caller may modify its checkpoint while the write is still being sent.
func cloneCheckpoint(at tenure.Checkpoint) tenure.Checkpoint {
	if at.Arrivals != nil {
		at.Arrivals = new(*at.Arrivals)
	}

	return at
}

// SetCheckpoint writes a checkpoint without owning the partition. It is meant for tools. The checkpoint needs a group,
// a partition and a position. The last write wins. The owner only notices at its next checkpoint; see
// [Claim.Checkpoint]. To write the checkpoint only if the partition is unowned, claim the partition instead and pass
// the checkpoint to [Claim.Release].
//
// ops and errors are as for [Claim.Checkpoint]. The write is applied at most once, because it compares the revision of
// the checkpoint that it replaces. If a response is lost and another client writes in the meantime, the error is
// [tenure.ErrCheckpointConflict] with [tenure.ErrOutcomeUnknown]. The compare misses one case: a partition's first
// checkpoint is deleted while a copy of its request is still in flight.
func (s *Store) SetCheckpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	var added userOps
	if err := added.add(ops); err != nil {
		return err
	}

	began := time.Now()
	if err := s.validateCheckpoint(at); err != nil {
		return err
	}

	ctx, leave, err := s.session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	// Close waits for the writes in flight and admits no new ones.
	if !s.writing.TryAcquire(1) {
		return tenure.ErrClosed
	}

	defer s.writing.Release(1)

	added.finish(s, at)
	at.LastModifiedTime = began
	err = s.replaceCheckpoint(ctx, at, &added)
	s.meters.countCheckpoint(began, err)
	return err
}

// replaceCheckpoint overwrites a partition's checkpoint, whatever its current value.
func (s *Store) replaceCheckpoint(ctx context.Context, at tenure.Checkpoint, added *userOps) error {
	key := s.session.Keys.Key(at.Group, record.KindCheckpoint, at.PartitionID)
	id := s.session.NewID()
	put := clientv3.OpPut(key, string(record.EncodeCheckpoint(at, id)))
	found, err := s.session.Txn.Record(ctx, key)
	if err != nil {
		return err
	}

	for {
		unchanged := txn.Unchanged(key, found.GetModRevision())
		result, err := s.session.Txn.Commit(ctx, append([]clientv3.Cmp{unchanged}, added.compares...),
			append([]clientv3.Op{put}, s.session.Txn.Limits.Nest(added.ops)...),
			append([]clientv3.Op{clientv3.OpGet(key)}, added.checks()...))

		if err != nil || result.Succeeded {
			return err
		}

		if found = result.Record(0); record.WriteID(found) == id {
			// An earlier copy was applied, and its response lost.
			return nil
		}

		if err := added.failedCompares(result.Outcome, 1); err != nil {
			return txn.UnknownIf(result.Repeated, err)
		}

		// The other writer may have replaced the checkpoint of an earlier copy.
		if result.Repeated {
			return txn.UnknownIf(true, fmt.Errorf("%w: partition %.128q", tenure.ErrCheckpointConflict, at.PartitionID))
		}
	}
}

// finish adds the operations that mark a finished partition for the planner.
func (u *userOps) finish(s *Store, at tenure.Checkpoint) {
	if !at.Finished {
		return
	}

	finished := s.session.Keys.Control(at.Group, record.ControlFinished, at.PartitionID)
	attempts := s.session.Keys.Control(at.Group, record.ControlAttempts, at.PartitionID)
	u.ops = append(u.ops, clientv3.OpPut(finished, "{}"), clientv3.OpDelete(attempts))
}

// validateCheckpoint returns all problems with a checkpoint.
func (s *Store) validateCheckpoint(c tenure.Checkpoint) error {
	p := new(validate.Problems).At("checkpoint")
	p.Group(c.Group)
	s.session.Keys.CheckCheckpoint(p, c)
	if !record.HasPosition(c) {
		p.Add("Offset", "", "an offset or a sequence number; the checkpoint has neither")
	}

	return p.Err()
}

// await submits a write to the pipeline and waits for its outcome. If ctx is canceled or the store is closed first, it
// withdraws the write, unless it has already been sent.
func (s *Store) await(ctx context.Context, w *write) error {
	call, err := s.session.Begin(ctx)
	if err != nil {
		return err
	}
	defer call.Done()

	// Close waits for the writes in flight and admits no new ones.
	if !s.writing.TryAcquire(1) {
		return tenure.ErrClosed
	}

	if w.release {
		s.beginLastWrite(w.owner)
	}

	if err := s.enqueue(w); err != nil {
		s.endWrite(w, err)
		return err
	}

	closed := s.session.Context()
	select {
	case err := <-w.done:
		s.endWrite(w, err)
		return err
	case <-ctx.Done():
	case <-closed.Done():
		ctx = closed // so that the cause is ErrClosed
	}

	if s.pipeline.withdraw(w) {
		s.endWrite(w, context.Cause(ctx))

		// Nothing was sent, so nothing will be written.
		return context.Cause(ctx)
	}

	select {
	case err := <-w.done:
		// The response arrived at the same time.
		s.endWrite(w, err)
		return err
	default:
	}

	// The pipeline keeps waiting for the response, and sends no other write of this claim until then.
	answered := func() {
		select {
		case err := <-w.done:
			s.endWrite(w, err)
			s.session.Log.Debug("late checkpoint response", zap.Stringer("of", w.owner.record), zap.Error(err))
		case <-closed.Done():
			// A shared pipeline outlives the store.
			s.endWrite(w, tenure.ErrClosed)
		}
	}

	if !s.session.Go(answered) {
		s.endWrite(w, tenure.ErrClosed)
	}

	return fmt.Errorf("%w: checkpoint of %v: %w", tenure.ErrOutcomeUnknown, w.owner.record, context.Cause(ctx))
}

// endWrite is called exactly once for each write that await accepted, when the store stops waiting for it.
func (s *Store) endWrite(w *write, outcome error) {
	if w.release {
		s.endLastWrite(w.owner, outcome != nil)
	}

	s.writing.Release(1)
}

// enqueue queues a write in the pipeline, which passes it to [commitWrites]. The outcome arrives on w.done.
func (s *Store) enqueue(w *write) error {
	// A call that began before Close may get here after Close has stopped waiting for writes. A pipeline that is shared
	// with another store would still send its write.
	if s.session.Context().Err() != nil {
		return tenure.ErrClosed
	}

	if !s.pipeline.enqueue(w) {
		return tenure.ErrClosed
	}

	return nil
}

// commitWrites returns the commit function for a pipeline. It sends [write.cond] for each write of a batch.
func commitWrites(client *txn.Client) func(context.Context, []*write) []error {
	return func(ctx context.Context, batch []*write) []error {
		outcomes := make([]error, len(batch))
		open := make([]int, 0, len(batch))
		for i, w := range batch {
			if outcomes[i] = w.prepare(); outcomes[i] == nil {
				open = append(open, i)
			}
		}

		for len(open) > 0 {
			conds := make([]txn.Cond, len(open))
			for n, i := range open {
				conds[n] = batch[i].cond(&client.Limits)
			}

			for n, result := range client.CommitAll(ctx, conds) {
				outcomes[open[n]] = batch[open[n]].complete(result)
			}

			open = slices.DeleteFunc(open, func(i int) bool { return !errors.Is(outcomes[i], errSendAgain) })
		}

		return outcomes
	}
}

// prepare sets the revision to compare. It returns an error if the store already knows that etcd would reject the
// write.
func (w *write) prepare() error {
	o := w.owner
	o.store.mu.Lock()
	defer o.store.mu.Unlock()

	if o.rejected != nil {
		return o.rejected
	}

	w.expected = o.expected
	if w.release {
		o.giveUp()
	}

	return nil
}

// cond returns the write's transaction. If a compare fails, it reads the current records: an earlier copy of the
// request may have been applied, and its response lost.
func (w *write) cond(limits *txn.Limits) txn.Cond {
	o := w.owner
	if w.id == "" {
		w.id = o.store.session.NewID()
	}

	then := []clientv3.Op{clientv3.OpPut(o.checkpoint, string(record.EncodeCheckpoint(w.at, w.id)))}
	if w.release {
		then = append(then, clientv3.OpDelete(o.key))
	}

	return txn.Cond{
		// The first compare rejects a former owner. The second one rejects late copies of earlier writes.
		If:   append([]clientv3.Cmp{o.Fence(), txn.Unchanged(o.checkpoint, w.expected)}, w.compares...),
		Then: append(then, limits.Nest(w.ops)...),
		Else: func() []clientv3.Op {
			return append([]clientv3.Op{clientv3.OpGet(o.key), clientv3.OpGet(o.checkpoint)}, w.checks()...)
		},
		Likely: w.isPlain(),
	}
}

// errSendAgain is the outcome of a write that found the checkpoint of an earlier write of the same claim.
var errSendAgain = errors.New("an earlier checkpoint with an unknown outcome was applied")

// complete returns the outcome of a write and updates its claim.
func (w *write) complete(result txn.Result) error {
	s := w.owner.store
	s.mu.Lock()
	defer s.mu.Unlock()

	err := w.outcomeOf(result)
	if err == nil {
		// They all compare a revision that is gone.
		w.owner.unsettled = nil
	} else if errors.Is(err, tenure.ErrOutcomeUnknown) {
		w.owner.unsettled = append(w.owner.unsettled, w.id)
	}

	return err
}

// outcomeOf interprets etcd's response. The caller must hold Store.mu.
func (w *write) outcomeOf(result txn.Result) error {
	o := w.owner
	if result.Err != nil {
		return result.Err
	}

	if result.Succeeded {
		o.expected = result.Revision
		return nil
	}

	owner := result.Record(0)
	found := result.Record(1)
	if record.WriteID(found) == w.id {
		// An earlier copy of the request was applied, and its response lost. The compare failed because of its checkpoint.
		o.expected = found.ModRevision
		return nil
	}

	isOwned := owner.GetModRevision() == o.revision
	isExpected := found.GetModRevision() == w.expected
	if isOwned && isExpected {
		// The store's compares succeeded and the caller's did not. A delayed copy of the request may still pass both.
		return txn.UnknownIf(result.Repeated, w.failedCompares(result.Outcome, 2))
	}

	if isOwned && slices.Contains(o.unsettled, record.WriteID(found)) {
		// The earlier write replaced the revision that this one compares, so no copy of this one can be applied as is.
		o.expected, w.expected, o.unsettled = found.ModRevision, found.ModRevision, nil
		return errSendAgain
	}

	var err error

	// The store keeps the record, so that its owner can claim the partition again.
	if isOwned {
		err = fmt.Errorf("%w: partition %.128q has a checkpoint of revision %d, expected %d", tenure.ErrCheckpointConflict,
			o.record.PartitionID, found.GetModRevision(), w.expected)
	} else {
		// Otherwise the owner has claimed the partition again.
		if !o.store.isOwn(owner) {
			o.store.observe(o.key, owner, found, result.Revision)
		}

		err = fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, o.whyLost(owner, found))
	}

	o.reject(err)

	// If the request was repeated and the checkpoint is not the expected one, an earlier copy may have been applied, and
	// another client has replaced its checkpoint since.
	return txn.UnknownIf(result.Repeated && !isExpected, err)
}
