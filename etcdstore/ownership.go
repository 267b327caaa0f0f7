package etcdstore

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/lease"
)

// Claim is the ownership of a partition, as acquired by [Store.Claim]. A claim that has ended never becomes valid
// again; claim the partition again instead. Its methods are safe for concurrent use.
//
// A program resumes at [Claim.Start], records its progress with [Claim.Checkpoint], and ends with [Claim.Release].
type Claim struct {
	store *Store

	// The ownership that the claim has put. These fields never change.
	record   tenure.Ownership
	key      string      // the ownership record's key
	revision int64       // its ModRevision, which is the fence
	term     *lease.Term // the term whose lease it was attached to

	// The checkpoint that the claim has read. These fields never change.
	checkpointKey string
	start         *tenure.Checkpoint // nil if there was none, or if it was corrupt
	startErr      error              // why it was corrupt
	origin        origin

	// holdovers is what the claim has listed, if it was the last of a member's batch (holdover.go). It never changes.
	holdovers holdoverListing

	ctx context.Context //nolint:containedctx // It is canceled when the claim ends.
	end context.CancelCauseFunc

	queue queue // pending checkpoints; guarded by pipeline.mu

	// The state of its checkpoints (checkpoint.go). Guarded by Store.mu.
	expected  int64    // the ModRevision of the checkpoint that the owner last read or wrote
	last      []byte   // the value of that checkpoint, or of a conflicting one; for a loss of etcd's data (lost.go)
	unsettled []string // IDs of checkpoints that returned with an unknown outcome; at most one is applied
	rejected  error    // why etcd rejects all checkpoints with this fence, as far as the store knows

	// The state of its release (release.go). Guarded by Store.mu.
	released   bool // the owner has asked for a release, which may not be complete
	lastWrites int  // pending releases with a checkpoint; the record must remain until they complete
}

// origin describes the records that a claim has found. The readers of a [CheckpointStore] outlive their claims, so it
// needs this to relate one claim to the next.
type origin struct {
	replaced      int64 // the ModRevision of the ownership that the claim has replaced; 0 if none or unknown
	startRevision int64 // the ModRevision of the checkpoint; 0 if there was none
	startIsOwn    bool  // the same store wrote the checkpoint
}

// Record returns the stored ownership record.
func (c *Claim) Record() tenure.Ownership { return c.record }

// FencingToken returns a number that increases with each claim of the partition, even by the same owner. Send it with
// writes to other systems, so that they can reject writes from former owners. Tokens from another etcd cluster may be
// lower.
func (c *Claim) FencingToken() int64 { return c.revision }

// Start returns the position to resume after, or the zero position if there is no checkpoint. The position is read
// atomically with the claim, so no previous owner's fenced write can change it afterwards. If the error is
// [tenure.ErrCorruptRecord], do not start processing, or events may be lost.
//
// If package consumer has handled this group, it may have listed events after the position as handled
// ([tenure.CheckpointState].Ahead). Before you handle them again, checkpoint the start position, which removes the
// list. Otherwise you could repeat a key's older event and then crash, and the next consumer would skip the newer one.
func (c *Claim) Start() (tenure.Position, error) {
	if c.start == nil {
		return tenure.Position{}, c.startErr
	}

	return c.start.Position, nil
}

// StartCheckpoint is like [Claim.Start], but returns the whole checkpoint. found is false if there is none, or if it is
// corrupt.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (c *Claim) StartCheckpoint() (start tenure.Checkpoint, found bool, err error) {
	if c.start == nil {
		return tenure.Checkpoint{}, false, c.startErr
	}

	return cloneCheckpoint(*c.start), true, nil
}

// Fence returns an etcd compare for your own transactions that succeeds only while this claim owns the partition. The
// transaction must contain an operation: an etcd node evaluates a compare-only transaction against its local state,
// which may be stale.
func (c *Claim) Fence() clientv3.Cmp { return txn.Unchanged(c.key, c.revision) }

// Err returns nil while the claim can be trusted. Afterwards it returns the reason: the error of [lease.Term.Err] for a
// lost lease, and otherwise [tenure.ErrOwnershipLost] or [tenure.ErrCheckpointConflict]. Unlike [Claim.Context], it
// reads the clock, so call it before each event.
func (c *Claim) Err() error {
	if err := c.term.Err(); err != nil {
		c.end(err)
	}

	return context.Cause(c.ctx)
}

// Context returns a context that is canceled when the claim ends. [context.Cause] returns the reason:
//
//   - The lease can no longer be trusted. This happens before another owner can acquire the partition.
//   - Another client took the partition. The store notices this within a third of the lease's TTL.
//   - A checkpoint has failed with [tenure.ErrCheckpointConflict].
//   - The owner released or restarted the claim.
//
// The context is canceled by a timer, which may fire late after the process was paused. Call [Claim.Err] where that
// matters.
func (c *Claim) Context() context.Context { return c.ctx }

// Release releases the partition, so that other owners can claim it immediately. If last is not zero, it is written as
// the final checkpoint in the same transaction, together with ops; see [Claim.Checkpoint]. That write is ordered after
// all earlier checkpoints, including those with an unknown outcome.
//
// Call Release even if the claim has ended: after a lost lease, the store reserves the partition for its owner for a
// while. Release never affects a later claim of the same partition.
//
// Passing ops with a zero last is an error, and releases nothing. After any other error, the partition is still
// released. Unless the error is [tenure.ErrOutcomeUnknown], last was not written, and the next owner resumes from the
// previous checkpoint. If etcd does not respond, the store keeps trying. If last is zero, releasing a partition that
// was already lost is not an error.
//
// If ctx has already expired, or is canceled before or during the call, Release still tries for up to 2 s, so it is
// safe to pass [Claim.Context], which Release itself cancels. A deadline in the future is never extended, so a short
// one can lose the last checkpoint.
func (c *Claim) Release(ctx context.Context, last tenure.Position, ops ...clientv3.Op) error {
	if !last.IsZero() {
		return c.ReleaseWithCheckpoint(ctx, tenure.Checkpoint{Position: last}, ops...)
	}

	if len(ops) > 0 {
		return &tenure.ArgumentError{Field: "last", Value: "no position", Want: "a position to write together with ops"}
	}

	return c.store.Release(ctx, c)
}

// ReleaseWithCheckpoint is like [Claim.Release], but writes a whole checkpoint, as [Claim.WriteCheckpoint] does. If
// last is invalid, the error is [tenure.ErrInvalidArgument], and the partition is released without it.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (c *Claim) ReleaseWithCheckpoint(ctx context.Context, last tenure.Checkpoint, ops ...clientv3.Op) error {
	ctx, cancel := c.store.releaseContext(ctx)
	defer cancel()

	// If the checkpoint was certainly not written, the record was not deleted either, so release without the checkpoint.
	// If the outcome is unknown, the transaction may still be in flight, and a deletion would fence it off.
	err := c.write(ctx, last, true, ops)
	if err != nil && !errors.Is(err, tenure.ErrOutcomeUnknown) {
		// If it fails, an audit deletes the record.
		_ = c.store.release(ctx, c)
	}

	return err
}

// isValid reports whether the claim can be trusted, and its checkpoints are accepted as far as the store knows. The
// caller must hold Store.mu.
func (c *Claim) isValid() bool { return c.rejected == nil && c.Err() == nil }

// reject records that etcd rejects all checkpoints with this fence, and ends the claim. The caller must hold Store.mu.
func (c *Claim) reject(cause error) {
	if c.rejected == nil {
		c.rejected = cause
	}

	c.end(cause)
}
