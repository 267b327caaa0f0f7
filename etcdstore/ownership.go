package etcdstore

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/cleanupctx"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/lease"
)

// Claim is the ownership of a partition that [Store.Claim] has won. It is valid until it ends, and never comes back:
// claim the partition again. Its methods are safe for concurrent use.
type Claim struct {
	claimHandle

	store    *Store
	record   tenure.Ownership
	key      string // of the record
	revision int64  // its ModRevision, which is the fence
	term     *lease.Term

	checkpoint string // the checkpoint's key
	start      *tenure.Checkpoint
	startErr   error

	startIsOwn bool  // an earlier ownership of the same store has written it
	replaced   int64 // ModRevision of the record that the claim has replaced; 0 if there was none, or it is unknown

	ctx context.Context //nolint:containedctx // It ends with the ownership.
	end context.CancelCauseFunc

	queue queue // of checkpoints; guarded by pipeline.mu

	// compares are those of each checkpoint: the fence, and the checkpoint that it replaces. Only the write in flight uses
	// them, and the first one creates them.
	compares []clientv3.Cmp

	// Guarded by Store.mu:
	rejected error // why etcd rejects all checkpoints with this fence, as far as the store knows
	givenUp  bool  // the owner has released the partition, or begun to
	expected int64 // ModRevision of the checkpoint that the owner has read or written last

	unsettled  []string // IDs of checkpoints that have returned with an unknown outcome. At most one of them is applied
	lastWrites int      // releases with a checkpoint that wait or are in flight. The record must stay until they end
}

// Record returns the ownership as it is stored.
func (o *Claim) Record() tenure.Ownership { return o.record }

// FencingToken returns a number that is higher for each later claim of the partition, even by the same owner. Send it
// with writes to other systems, so that they can reject those of former owners. The tokens of another etcd cluster may
// be lower.
func (o *Claim) FencingToken() int64 { return o.revision }

// Start returns the position to resume after, which is zero if there is no checkpoint. The claim has read it in its
// transaction, so no checkpoint of an earlier owner can follow. With a [tenure.ErrCorruptRecord], do not start, or
// events may be lost.
func (o *Claim) Start() (tenure.Position, error) {
	if o.start == nil {
		return tenure.Position{}, o.startErr
	}
	return o.start.Position, nil
}

// Fence returns an etcd compare that succeeds only while this claim owns the partition, for your own transactions. Such
// a transaction needs an operation: a member of etcd answers compares alone from its own copy, which may be outdated.
func (o *Claim) Fence() clientv3.Cmp { return txn.Unchanged(o.key, o.revision) }

// Lost returns a channel that is closed when the ownership ends: because the lease can no longer be trusted, which is
// before another owner can have the partition; because somebody has taken the partition, which the store notices within
// a third of the lease's TTL; or because the owner has released or restarted it. [Claim.Err] says why.
//
// A timer closes the channel, which may fire late after the process was paused. Call Err where that matters.
func (o *Claim) Lost() <-chan struct{} { return o.ctx.Done() }

// Err returns nil while the ownership can be trusted, and the reason afterwards: see [lease.Term.Err] for a lost lease,
// and otherwise [tenure.ErrOwnershipLost] or [tenure.ErrCheckpointConflict]. It reads the clock, so call it before each
// event.
func (o *Claim) Err() error {
	if err := o.term.Err(); err != nil {
		o.end(err)
	}
	return context.Cause(o.ctx)
}

// Context returns a context that ends with the ownership. [context.Cause] returns the reason.
func (o *Claim) Context() context.Context { return o.ctx }

// Release gives the partition up, so that others can claim it at once. If last is not zero, that checkpoint is written
// in the same transaction, together with ops: see [Claim.Checkpoint]. It follows all earlier checkpoints, also
// those with an unknown outcome. Call Release also after the ownership has ended: after a lost lease, the store keeps
// the partition for its owner for a while. It never releases a later ownership of the same partition.
//
// The partition is released also if there is an error. Unless that is [tenure.ErrOutcomeUnknown], last was not written,
// and the next owner starts from the checkpoint before it. If etcd does not respond, the store keeps trying. Without
// last, it is no error that the partition was lost before. While last is being written, no other release deletes the
// record, and a claim replaces it only with [ClaimOptions].Take.
//
// If ctx is canceled, before the call or during it, Release still tries for up to 2 s. So ctx can be
// [Claim.Context], which Release itself cancels. A deadline that has already passed counts as a cancellation. A
// future deadline is always honored.
func (o *Claim) Release(ctx context.Context, last tenure.Position, ops ...clientv3.Op) error {
	if last.IsZero() {
		return o.release(ctx, nil, ops)
	}
	return o.release(ctx, &tenure.Checkpoint{Position: last}, ops)
}

func (o *Claim) release(ctx context.Context, last *tenure.Checkpoint, ops []clientv3.Op) error {
	if last == nil {
		if len(ops) > 0 {
			return &tenure.ArgumentError{Field: "last", Value: "no position", Want: "a position to write together with ops"}
		}
		return o.store.Release(ctx, o)
	}
	ctx, cancel := cleanupctx.Context(ctx)
	defer cancel()
	err := o.write(ctx, *last, true, ops)
	if err != nil && !errors.Is(err, tenure.ErrOutcomeUnknown) {
		_ = o.store.Release(ctx, o) // If it fails, an audit deletes the record.
	}
	return err
}

// reject records that etcd rejects all checkpoints with this fence, and ends the ownership. The caller must hold
// Store.mu.
func (o *Claim) reject(cause error) {
	if o.rejected == nil {
		o.rejected = cause
	}
	o.end(cause)
}
