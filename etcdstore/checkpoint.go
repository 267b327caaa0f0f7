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
)

// write is one checkpoint of an owner.
type write struct {
	userOps

	owner   *Ownership
	at      tenure.Checkpoint
	release bool // release the partition in the same transaction

	// Set when it is sent, because most of those that wait long are superseded:
	id       string // the record's WriteID
	expected int64  // ModRevision of the checkpoint that it replaces
	repeated bool   // an earlier copy got no response, and may have been applied or may still be

	// For the pipeline:
	queue      *queue
	superseded []*write // that waited before it, and are not sent
	done       chan error
}

// isPlain reports whether a write has no operations of the caller.
func (w *write) isPlain() bool { return len(w.ops)+len(w.compares) == 0 }

// supersedes reports whether the write makes an earlier one of the same ownership unnecessary.
func (w *write) supersedes(earlier *write) bool {
	return w.isPlain() && earlier.isPlain() && !earlier.release && !earlier.repeated
}

// Checkpoint records how far the partition is handled. It returns when the checkpoint is durable. The last call wins,
// also if its position is lower. A checkpoint needs a sequence number, an offset, or both; group, partition and owner
// are filled in.
//
// Concurrent calls share requests. If several checkpoints of a partition wait, the store sends only the newest, which
// supersedes the others. One with ops is never superseded, and is applied at most once.
//
// ops are etcd operations that are applied in the same transaction, or not at all. They must not access the group's own
// keys. For compares of your own, pass [clientv3.OpTxn] without an Else: if one of them fails, nothing is written.
//
// Transient failures are retried until ctx ends. Errors:
//   - [tenure.ErrOwnershipLost]: nothing was written. Stop handling the partition.
//   - [tenure.ErrCheckpointConflict]: nothing was written, because another client has written the checkpoint without
//     owning the partition, such as an operator's tool. The ownership has ended. Claim the partition again, and resume
//     from its new start.
//   - [tenure.ErrCompareFailed]: nothing was written, because a compare in ops does not hold.
//   - ctx's error, with [tenure.ErrOutcomeUnknown] if the checkpoint may have been written, or may still be.
//   - [tenure.ErrInvalidArgument], [tenure.ErrPermissionDenied], [tenure.ErrClosed], and etcd's own errors for invalid
//     ops.
//
// With [tenure.ErrOutcomeUnknown] in addition, the first three mean that an earlier copy of the request may have been
// applied, and that another writer has replaced its checkpoint.
func (o *Ownership) Checkpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	return o.write(ctx, at, false, ops)
}

func (o *Ownership) write(ctx context.Context, at tenure.Checkpoint, release bool, ops []clientv3.Op) error {
	s, began := o.store, time.Now()
	namesPartition := at.Group != (tenure.Group{}) || at.PartitionID != ""
	if namesPartition && (at.Group != o.record.Group || at.PartitionID != o.record.PartitionID) {
		return &tenure.ArgumentError{Field: "at", Value: at.String(), Want: "a checkpoint of " + o.record.String()}
	}
	at.Group, at.PartitionID, at.OwnerID = o.record.Group, o.record.PartitionID, o.record.OwnerID
	w := &write{owner: o, queue: &o.queue, release: release}
	if len(ops) > 0 { // add needs a larger stack than a new goroutine has.
		if err := w.add(ops); err != nil {
			return err
		}
	}
	if err := s.validateCheckpoint(at); err != nil {
		return err
	}
	w.finish(s, at)
	at.LastModifiedTime = began
	w.keep(at)
	err := s.await(ctx, w)
	s.meters.countCheckpoint(began, err)
	return err
}

// keep sets the checkpoint to write. It copies the numbers and the offset: after a timeout, the caller may change them
// while the write is still being sent.
func (w *write) keep(at tenure.Checkpoint) {
	for _, p := range []**int64{&at.SequenceNumber, &at.Arrivals} {
		if *p != nil {
			*p = new(**p)
		}
	}
	if at.Offset != nil {
		at.Offset = new(*at.Offset)
	}
	w.at = at
}

// SetCheckpoint writes a checkpoint without owning the partition, for tools. The checkpoint needs a group, a partition
// and a position. The last write wins, and a delayed copy of a write that timed out may replace a newer one. The owner
// notices only with its next checkpoint, see [Ownership.Checkpoint]. To write the checkpoint only if the partition has
// no owner, claim the partition instead, and pass the checkpoint to [Ownership.Release].
//
// ops and errors are as for [Ownership.Checkpoint].
func (s *Store) SetCheckpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	var added userOps
	if err := added.add(ops); err != nil {
		return err
	}
	began, id := time.Now(), s.session.NewID()
	ctx, leave, err := s.session.Enter(ctx, s.validateCheckpoint(at))
	if err != nil {
		return err
	}
	defer leave()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if !s.writing.TryAcquire(1) { // Close waits for the writes in flight, and allows no others.
		return tenure.ErrClosed
	}
	defer s.writing.Release(1)
	added.finish(s, at)
	at.LastModifiedTime = began
	key := s.session.Keys.Key(at.Group, record.KindCheckpoint, at.PartitionID)
	put := clientv3.OpPut(key, string(record.EncodeCheckpoint(at, id)))
	result, err := s.session.Txn.Commit(ctx, added.compares,
		append([]clientv3.Op{put}, s.session.Txn.Limits.Nest(added.ops)...),
		append([]clientv3.Op{clientv3.OpGet(key)}, added.checks()...))
	if err == nil && !result.Succeeded && record.WriteID(result.Record(0)) != id { // It is not that of an earlier copy.
		err = txn.UnknownIf(result.Repeated, added.failedCompares(result.Outcome, 1))
	}
	s.meters.countCheckpoint(began, err)
	return err
}

// finish adds what tells the planner that a partition is finished.
func (u *userOps) finish(s *Store, at tenure.Checkpoint) {
	if !at.Finished {
		return
	}
	finished := s.session.Keys.Control(at.Group, record.ControlFinished, at.PartitionID)
	running := s.session.Keys.Control(at.Group, record.ControlRunning, at.PartitionID)
	u.ops = append(u.ops, clientv3.OpPut(finished, "{}"), clientv3.OpDelete(running))
}

// validateCheckpoint returns all problems with a checkpoint.
func (s *Store) validateCheckpoint(c tenure.Checkpoint) error {
	p := new(record.Problems).At("checkpoint")
	p.Group(c.Group)
	p.Checkpoint(s.session.Keys, c)
	if c.Offset == nil && c.SequenceNumber == nil {
		p.Add("Offset", "", "an offset or a sequence number; the checkpoint has neither")
	}
	return p.Err()
}

// await passes a write to the pipeline and waits for its outcome. If ctx or the store ends first, it withdraws the
// write, unless that has been sent.
func (s *Store) await(ctx context.Context, w *write) error {
	call, err := s.session.Begin(ctx)
	if err != nil {
		return err
	}
	defer call.Done()
	if !s.writing.TryAcquire(1) { // Close waits for the writes in flight, and allows no others.
		return tenure.ErrClosed
	}
	if known, outcome := s.send(ctx, w); known {
		s.writing.Release(1)
		return outcome
	}
	closed := s.session.Context()
	select {
	case err := <-w.done:
		s.writing.Release(1)
		return err
	case <-ctx.Done():
	case <-closed.Done():
		ctx = closed // so that its cause says that the store was closed
	}
	if s.pipeline.withdraw(w) {
		s.writing.Release(1)
		return context.Cause(ctx) // Nothing was sent, so nothing will be written.
	}
	select {
	case err := <-w.done: // The answer came at the same time.
		s.writing.Release(1)
		return err
	default:
	}
	// The pipeline still waits for the answer, and until then sends no other write of this ownership.
	answered := func() {
		err := <-w.done
		s.writing.Release(1)
		s.session.Log.Debug("checkpoint answered after its call", zap.Stringer("of", w.owner.record), zap.Error(err))
	}
	if !s.session.Go(answered) {
		s.writing.Release(1) // Close no longer waits.
	}
	return fmt.Errorf("%w: checkpoint of %v: %w", tenure.ErrOutcomeUnknown, w.owner.record, context.Cause(ctx))
}

// send sends a write, or passes it to the pipeline. If it returns false, the outcome arrives on the channel done.
func (s *Store) send(ctx context.Context, w *write) (known bool, outcome error) {
	switch {
	case s.session.Context().Err() != nil: // Close has waited.
		return true, tenure.ErrClosed
	case s.pipeline.begin(w):
		known, outcome = s.try(ctx, w)
		s.pipeline.finish(w, known)
		return known, outcome
	case !s.pipeline.enqueue(w):
		return true, tenure.ErrClosed
	}
	return false, nil
}

// try sends a write once. It returns false if that has failed for any reason. The pipeline then finds out why.
func (s *Store) try(ctx context.Context, w *write) (known bool, outcome error) {
	if err := w.prepare(); err != nil {
		return true, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.session.Context(), cancel)()
	result, applied := s.session.Txn.Try(ctx, w.cond(&s.session.Txn.Limits))
	w.repeated = result.Repeated
	if !applied {
		return false, nil
	}
	return true, w.complete(result)
}

// commitWrites returns the function with which a pipeline sends writes.
func commitWrites(client *txn.Client) func(context.Context, []*write) []error {
	return func(ctx context.Context, batch []*write) []error {
		outcomes := make([]error, len(batch))
		sent, conds := make([]int, 0, len(batch)), make([]txn.Cond, 0, len(batch))
		for i, w := range batch {
			if outcomes[i] = w.prepare(); outcomes[i] == nil {
				sent, conds = append(sent, i), append(conds, w.cond(&client.Limits))
			}
		}
		if len(conds) == 0 {
			return outcomes
		}
		for n, result := range client.CommitAll(ctx, conds) {
			outcomes[sent[n]] = batch[sent[n]].complete(result)
		}
		return outcomes
	}
}

// prepare sets the revision to compare. It returns an error if the store already knows that etcd would reject the
// write.
func (w *write) prepare() error {
	if w.repeated { // Only etcd can tell whether the earlier copy was applied.
		return nil
	}
	o := w.owner
	o.store.mu.Lock()
	defer o.store.mu.Unlock()
	if o.rejected != nil {
		return o.rejected
	}
	w.expected = o.expected
	if w.release {
		o.store.giveUp(o)
	}
	return nil
}

// cond returns the write's transaction. If a compare fails, it reads the current records: an earlier copy of the
// request may have been applied, and its response lost.
func (w *write) cond(limits *txn.Limits) txn.Cond {
	o := w.owner
	if o.compares == nil {
		o.compares = []clientv3.Cmp{o.Fence(), txn.Unchanged(o.checkpoint, 0)}
	}
	txn.SetRevision(&o.compares[1], w.expected)
	if w.id == "" {
		w.id = o.store.session.NewID()
	}
	put := clientv3.OpPut("", "")
	put.WithKeyBytes(o.compares[1].KeyBytes())
	put.WithValueBytes(record.EncodeCheckpoint(w.at, w.id))
	then := []clientv3.Op{put}
	if w.release {
		then = append(then, clientv3.OpDelete(o.key))
	}
	return txn.Cond{
		// The first compare rejects a former owner. The second one rejects late copies of earlier writes.
		If:   append(slices.Clip(o.compares), w.compares...),
		Then: append(then, limits.Nest(w.ops)...),
		Else: func() []clientv3.Op {
			return append([]clientv3.Op{clientv3.OpGet(o.key), clientv3.OpGet(o.checkpoint)}, w.checks()...)
		},
		Likely: w.isPlain(),
	}
}

// complete returns the outcome of a write, and updates its ownership.
func (w *write) complete(result txn.Result) error {
	s := w.owner.store
	s.mu.Lock()
	defer s.mu.Unlock()
	err := w.outcomeOf(result)
	if w.release {
		s.releaseCompleted(w.owner, err != nil && !errors.Is(err, tenure.ErrOwnershipLost))
	}
	return err
}

// outcomeOf interprets etcd's response. The caller must hold Store.mu.
func (w *write) outcomeOf(result txn.Result) error {
	o := w.owner
	result.Repeated = result.Repeated || w.repeated
	if result.Err != nil {
		return txn.UnknownIf(w.repeated, result.Err)
	}
	if result.Succeeded {
		o.expected = result.Revision
		return nil
	}
	owner, found := result.Record(0), result.Record(1)
	if record.WriteID(found) == w.id {
		// An earlier copy of the request was applied, and its response lost. The compare failed because of its checkpoint.
		o.expected = found.ModRevision
		return nil
	}
	isOwned, isExpected := owner.GetModRevision() == o.revision, found.GetModRevision() == w.expected
	if isOwned && isExpected {
		// The store's own compares hold. A late copy of the request may still find that those of the caller do too.
		return txn.UnknownIf(result.Repeated, w.failedCompares(result.Outcome, 2))
	}
	var err error
	if isOwned { // The store keeps the record, so that its owner can claim the partition again.
		err = fmt.Errorf("%w: partition %.128q has a checkpoint of revision %d, expected %d", tenure.ErrCheckpointConflict,
			o.record.PartitionID, found.GetModRevision(), w.expected)
	} else {
		if !o.store.isOwn(owner) { // Otherwise the owner has claimed the partition again.
			o.store.observe(o.key, owner, found, result.Revision)
		}
		err = fmt.Errorf("%w: %s", tenure.ErrOwnershipLost, o.whyLost(owner, found))
	}
	o.reject(err)
	// If the request was repeated and the checkpoint is not the expected one, an earlier copy may have been applied, and
	// another client has replaced its checkpoint since.
	return txn.UnknownIf(result.Repeated && !isExpected, err)
}
