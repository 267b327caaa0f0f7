package groups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// ErrOwned means that a partition has an owner, which would continue from its own position and overwrite the
// checkpoint. The error is an [OwnedError].
var ErrOwned = errors.New("partition is owned")

// OwnedError lists the partitions that have an owner. It matches [ErrOwned].
type OwnedError struct{ Ownerships []tenure.Ownership }

func (e *OwnedError) Error() string {
	const maxListed = 8
	all := make([]string, 0, len(e.Ownerships))
	for _, o := range e.Ownerships {
		all = append(all, fmt.Sprintf("%.128q by %.128q", o.PartitionID, o.OwnerID))
	}

	if len(all) > maxListed {
		all = append(all[:maxListed], fmt.Sprintf("and %d more", len(all)-maxListed))
	}

	return ErrOwned.Error() + ": " + strings.Join(all, ", ")
}

// Is reports whether target is [ErrOwned].
func (e *OwnedError) Is(target error) bool { return target == ErrOwned }

// RewriteOptions configures [Store.RewriteCheckpoints].
type RewriteOptions struct {
	// TakeAway takes partitions away from members in the transaction that rewrites their checkpoints. etcd then rejects
	// the former owner's writes, and the next owner starts from the new checkpoint. Partitions of other owners still
	// cause [ErrOwned], because an Event Hubs SDK Processor would claim the partition again, continue from its own
	// position, and overwrite the checkpoint. Defaults to false: only the checkpoints of unowned partitions are
	// rewritten.
	TakeAway bool

	// Ops are etcd operations that are applied in the first transaction. Defaults to none.
	Ops []clientv3.Op

	// Overwrite also replaces a checkpoint that its owner has stored after the snapshot. Set it only if the new ones take
	// nothing from those that they replace. Defaults to false.
	Overwrite bool

	// Progress is called after each transaction with the records that it has written. An error then has no count of
	// its own, which would contradict that of a caller that makes several rewrites. Defaults to none.
	Progress func(written []PartitionRecords)
}

// RewriteCheckpoints replaces checkpoints, even with earlier positions. A checkpoint with neither a sequence number nor
// an offset is deleted. The partitions must not have changed since the snapshot: each must have the same checkpoint,
// and the same ownership or still none.
//
// It uses as many transactions as necessary, and stops at the first that fails. Members notice immediately that they
// have lost partitions.
//
// Errors: [tenure.ErrInvalidArgument], [tenure.ErrLaterFormat] and [ErrOwned] before any request is sent;
// [tenure.ErrCheckpointConflict] if a partition has changed since the snapshot; [tenure.ErrClosed]; ctx's error, with
// [tenure.ErrOutcomeUnknown] if a transaction may have succeeded or may still succeed; [tenure.ErrPermissionDenied].
func (s *Store) RewriteCheckpoints(
	ctx context.Context, since *Snapshot, checkpoints []tenure.Checkpoint, options *RewriteOptions,
) error {
	all := make([]PartitionRecords, len(checkpoints))
	for i, c := range checkpoints {
		all[i] = since.RecordsAfter(c)
	}

	return s.RewriteRecords(ctx, since, all, options)
}

// RewriteRecords is like [Store.RewriteCheckpoints], but the caller states all records of each partition. Only the
// checkpoint's LastModifiedTime is set by the store.
func (s *Store) RewriteRecords(
	ctx context.Context, since *Snapshot, all []PartitionRecords, options *RewriteOptions,
) error {
	if options == nil {
		options = &RewriteOptions{}
	}

	if err := s.validateRewrites(since, all, options); err != nil {
		return err
	}

	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	// A transaction alerts each owner whose partitions it takes, so group the checkpoints by owner.
	order := orderByOwner(since, all)

	next := *options
	for done := 0; done < len(all); {
		// Each takes at least two operations. If we prepared all that are left, a large rewrite would take quadratic time.
		maxOps, _ := s.Session.Txn.Limits.Get()

		var batch []PartitionRecords
		for _, i := range order[done:min(done+max(1, maxOps/2), len(all))] {
			batch = append(batch, all[i])
		}

		n, err := s.rewriteSome(ctx, since, batch, next)
		if err != nil && options.Progress != nil {
			return err
		}

		if err != nil {
			return fmt.Errorf("%d of %d checkpoints were rewritten: %w", done, len(all), err)
		}

		if options.Progress != nil {
			options.Progress(batch[:n])
		}

		next.Ops = nil
		done += n
	}

	return nil
}

// orderByOwner returns the indexes of records, sorted by the owners of their partitions, and otherwise in order.
// Sorting the records themselves would need a copy of each.
func orderByOwner(since *Snapshot, all []PartitionRecords) (order []int) {
	indexes := make(map[string][]int)
	for i := range all {
		owner := since.Ownerships.Get(all[i].Checkpoint.PartitionID).OwnerID
		indexes[owner] = append(indexes[owner], i)
	}

	for _, owner := range slices.Sorted(maps.Keys(indexes)) {
		order = append(order, indexes[owner]...)
	}

	return order
}

func (s *Store) validateRewrites(since *Snapshot, all []PartitionRecords, options *RewriteOptions) error {
	if since.LaterFormat != nil {
		return since.LaterFormat
	}

	p := new(validate.Problems)
	owned := &OwnedError{}
	seen := make(map[string]bool, len(all))
	for i, r := range all {
		c := r.Checkpoint
		p.Element("checkpoints", i)
		if c.Group != since.Group {
			p.Add("Group", c.Group.String(), since.Group.String()+", the snapshot's")
		}

		s.Session.Keys.CheckCheckpoint(p, c)
		if seen[c.PartitionID] {
			p.Add("PartitionID", c.PartitionID, "each partition once")
		}

		seen[c.PartitionID] = true

		// Only members stop when they lose a partition. An SDK Processor would claim it again.
		o := since.Ownerships.Get(c.PartitionID)
		_, isMember := since.Members[o.OwnerID]
		mayTakeAway := options.TakeAway && isMember
		if o.OwnerID != "" && !mayTakeAway {
			owned.Ownerships = append(owned.Ownerships, o)
		}
	}

	if err := p.Err(); err != nil {
		return err
	}

	if len(owned.Ownerships) > 0 {
		return owned
	}

	return nil
}

// rewriteSome rewrites as many of the first partitions as fit in one transaction with options.Ops, and returns their
// number.
func (s *Store) rewriteSome(
	ctx context.Context, since *Snapshot, targets []PartitionRecords, options RewriteOptions,
) (int, error) {
	all := s.rewritesOf(since, targets, options.Overwrite)

	n, response, err := s.Session.Txn.CommitSome(ctx, len(all), func(n int) txn.Cond {
		var read []clientv3.Op
		var taken []tenure.Ownership
		cond := txn.Cond{Then: slices.Clone(options.Ops), Else: func() []clientv3.Op { return read }}
		for _, r := range all[:n] {
			taken = append(taken, r.owner)
			cond.If = append(cond.If, s.unchangedSince(since, r)...)
			cond.Then = append(cond.Then, s.rewriteOps(since, r)...)
			read = append(read, clientv3.OpGet(r.ownershipKey), clientv3.OpGet(r.checkpointKey))
		}

		cond.Then = append(cond.Then, s.AlertOwners(taken)...)
		return cond
	})

	if err != nil || response.Succeeded {
		return n, err
	}

	if wasApplied(response, all[:n]) {
		return n, nil
	}

	// After a retry, the outcome is unknown: an earlier copy may have been applied, and then overwritten by others.
	return 0, txn.UnknownIf(response.Repeated, conflictIn(response, since, all[:n]))
}

// wasApplied reports whether an earlier copy of a failed transaction was applied, and its response lost. The response
// must begin with the ownership and the checkpoint of each rewrite.
func wasApplied(response txn.Result, rewrites []rewrite) bool {
	// Transactions are atomic, so finding one of its records proves that. If it only deletes records, all of them must be
	// missing.
	deleted := response.Repeated
	for i, r := range rewrites {
		ownership := response.Record(2 * i)
		checkpoint := response.Record(2*i + 1)
		if record.WriteID(checkpoint) == r.writeID {
			return true
		}

		isGone := ownership == nil && checkpoint == nil
		deleted = deleted && r.deletes() && isGone
	}

	return deleted
}

// rewritesOf returns a rewrite for each target. For overwrite, see [RewriteOptions].
func (s *Store) rewritesOf(since *Snapshot, targets []PartitionRecords, overwrite bool) []rewrite {
	all := make([]rewrite, len(targets))
	for i, target := range targets {
		c := target.Checkpoint
		all[i] = rewrite{
			target:        c,
			finished:      target.Finished,
			attempts:      target.Attempts,
			owner:         since.Ownerships.Get(c.PartitionID),
			overwrites:    overwrite && since.Ownerships.Get(c.PartitionID).OwnerID != "",
			writeID:       s.Session.NewID(),
			ownershipKey:  s.Session.Keys.Key(c.Group, record.KindOwnership, c.PartitionID),
			checkpointKey: s.Session.Keys.Key(c.Group, record.KindCheckpoint, c.PartitionID),
		}
	}

	return all
}

// rewrite is one checkpoint to rewrite.
type rewrite struct {
	target   tenure.Checkpoint
	finished *Control
	attempts *Attempts

	owner      tenure.Ownership // in the snapshot, without an OwnerID if there was none
	overwrites bool             // the later checkpoints of that owner
	writeID    string           // identifies the record that this rewrite puts

	ownershipKey, checkpointKey string
}

func (r rewrite) deletes() bool { return !record.HasPosition(r.target) }

// unchangedSince returns the compares that reject a rewrite if the partition has changed since the snapshot.
func (s *Store) unchangedSince(since *Snapshot, r rewrite) []clientv3.Cmp {
	// If the partition has been claimed, its owner would continue from the old position. A record may have been deleted
	// since, which changes nothing for an unowned partition. So do not compare for equality.
	sameOwner := txn.NotPutSince(r.ownershipKey, since.Revision)
	if r.owner.OwnerID != "" {
		// The transaction deletes the ownership, which fences the owner's later writes and delayed copies of itself.
		sameOwner = s.Session.Fence(r.owner)
	}

	if r.overwrites {
		return []clientv3.Cmp{sameOwner}
	}

	// If an owner has made progress, or another operator was faster, we would undo a checkpoint that the caller has not
	// seen.
	return []clientv3.Cmp{sameOwner, txn.NotPutSince(r.checkpointKey, since.Revision)}
}

// rewriteOps returns the operations that take the partition from its owner and replace its records.
func (s *Store) rewriteOps(since *Snapshot, r rewrite) []clientv3.Op {
	ops := []clientv3.Op{clientv3.OpDelete(r.ownershipKey)}
	if r.deletes() {
		ops = append(ops, clientv3.OpDelete(r.checkpointKey))
	} else {
		r.target.LastModifiedTime = time.Now()
		value := record.EncodeCheckpoint(r.target, r.writeID)
		ops = append(ops, clientv3.OpPut(r.checkpointKey, string(value)))
	}

	id := r.target.PartitionID
	old := since.RecordsOf(id)

	// If a call has begun since the snapshot, there is a record that the snapshot lacks, so in a running job we always
	// delete it.
	attempts := s.Session.Keys.Control(since.Group, record.ControlAttempts, id)
	switch {
	case r.attempts != nil:
		ops = append(ops, clientv3.OpPut(attempts, string(record.Encode(r.attempts))))
	case old.Attempts != nil, since.IsJob():
		ops = append(ops, clientv3.OpDelete(attempts))
	}

	finished := s.Session.Keys.Control(since.Group, string(Finished), id)
	switch {
	case r.finished != nil && *r.finished == Control{}:
		// As a member writes it for a part that is done.
		ops = append(ops, clientv3.OpPut(finished, "{}"))
	case r.finished != nil:
		ops = append(ops, clientv3.OpPut(finished, string(record.Encode(r.finished))))
	case old.Finished != nil:
		ops = append(ops, clientv3.OpDelete(finished))
	}

	return ops
}

// KeysOfRecords returns the keys of a partition's [PartitionRecords].
func (s *Store) KeysOfRecords(group tenure.Group, partition string) []string {
	return []string{
		s.Session.Keys.Key(group, record.KindCheckpoint, partition),
		s.Session.Keys.Control(group, string(Finished), partition),
		s.Session.Keys.Control(group, record.ControlAttempts, partition),
	}
}

// conflictIn returns an error that describes the change since the snapshot.
func conflictIn(response txn.Result, since *Snapshot, rewrites []rewrite) error {
	for i, r := range rewrites {
		ownership := response.Record(2 * i)
		checkpoint := response.Record(2*i + 1)
		var change string
		var revision int64
		switch owned := r.owner.OwnerID != ""; {
		case ownership.GetModRevision() > since.Revision:
			change = "was claimed"
			revision = ownership.ModRevision
		case owned && ownership == nil:
			change = "no longer has its owner"
			revision = response.Revision
		case !r.overwrites && checkpoint.GetModRevision() > since.Revision:
			change = "has another checkpoint"
			revision = checkpoint.ModRevision
		default:
			continue
		}

		return fmt.Errorf("%w: partition %.128q %s at revision %d", tenure.ErrCheckpointConflict,
			r.target.PartitionID, change, revision)
	}

	// The conflicting records have since been deleted.
	return tenure.ErrCheckpointConflict
}
