package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
)

// DeleteDeparted deletes the checkpoints of partitions that have left the group as of a snapshot. It spares and returns
// those that have been listed, abandoned, paused or pinned since, even with an error. It calls progress with the
// partitions of each transaction that has succeeded.
//
// Errors: those of [Store.RewriteCheckpoints]; [tenure.ErrCorruptRecord] if a corrupt list or record of abandoned
// partitions is written meanwhile.
func (s *Store) DeleteDeparted(
	ctx context.Context, since *Snapshot, ids []string, progress func(deleted []string),
) (spared []string, _ error) {
	targets := make([]PartitionRecords, len(ids))
	for i, id := range ids {
		targets[i].Checkpoint = tenure.Checkpoint{Group: since.Group, PartitionID: id}
	}

	if err := s.validateRewrites(since, targets, &RewriteOptions{}); err != nil {
		return nil, err
	}

	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()

	// A range compare costs etcd a read of all keys in it. In the order of keys, the ranges of batches do not overlap.
	d := &departedDeletion{store: s, since: since, left: s.rewritesOf(since, targets, false), setsAt: since.Revision}
	slices.SortFunc(d.left, func(a, b rewrite) int { return strings.Compare(a.checkpointKey, b.checkpointKey) })

	for len(d.left) > 0 {
		deleted, err := d.deleteSome(ctx)
		if err != nil {
			return d.spared, err
		}

		if len(deleted) > 0 {
			progress(deleted)
		}
	}

	return d.spared, nil
}

// departedDeletion is the state of [Store.DeleteDeparted].
//
// Each transaction requires that none of the records that would save a partition was put since we last saw them. If one
// was, the transaction returns just those records. A new snapshot would not do: in a group whose long list changes many
// times a second, it would be outdated before it is decoded.
type departedDeletion struct {
	store *Store
	since *Snapshot

	left   []rewrite // in the order of their keys
	spared []string

	// setsAt is a revision at which neither the list nor the record of abandoned partitions had any that are left.
	setsAt int64
}

// departedGuards is the number of compares that [departedDeletion.guards] returns, and also of its reads.
const departedGuards = 4

// deleteSome deletes the first checkpoints that are left, and returns their partitions. There are none if it has spared
// a whole batch.
func (d *departedDeletion) deleteSome(ctx context.Context) (deleted []string, _ error) {
	maxOps, _ := d.store.Session.Txn.Limits.Get()
	batch := slices.Clone(d.left[:min(len(d.left), max(1, (maxOps-departedGuards)/2))])

	// We learn only of the pauses and pins in the range of this batch. So it may shrink, but must not grow.
	controlsAt := d.since.Revision

	for attempt := 1; len(batch) > 0; attempt++ {
		n, response, err := d.commit(ctx, batch, controlsAt)
		if err != nil {
			return nil, err
		}

		if response.Succeeded || wasApplied(response, batch[:n]) {
			for _, r := range batch[:n] {
				deleted = append(deleted, r.target.PartitionID)
			}

			d.left = d.left[n:]

			return deleted, nil
		}

		var changed []*mvccpb.KeyValue
		for _, read := range response.Responses[2*n:] {
			changed = append(changed, read.GetResponseRange().GetKvs()...)
		}

		// The guards have held, so one of the partitions has another owner or checkpoint.
		if len(changed) == 0 {
			return nil, txn.UnknownIf(response.Repeated, conflictIn(response, d.since, batch[:n]))
		}

		isNeeded, err := d.namedBy(changed)
		if err != nil {
			return nil, txn.UnknownIf(response.Repeated, err)
		}

		d.spare(isNeeded)
		d.setsAt = response.Revision
		controlsAt = response.Revision
		batch = slices.DeleteFunc(batch, func(r rewrite) bool { return isNeeded[r.target.PartitionID] })

		// If the range has thousands of other pauses, etcd may take so long that the list changes during each attempt.
		const patience = 3
		if attempt > patience {
			batch = batch[:(len(batch)+1)/2]
		}
	}

	return nil, nil
}

// commit sends a transaction for as many of a batch as fit. If it fails, it reads the ownership and the checkpoint of
// each, and then the records that have failed its guards.
func (d *departedDeletion) commit(ctx context.Context, batch []rewrite, controlsAt int64) (int, txn.Result, error) {
	guards, changes := d.guards(batch, controlsAt)

	return d.store.Session.Txn.CommitSome(ctx, len(batch), func(n int) txn.Cond {
		read := make([]clientv3.Op, 0, 2*n)

		cond := txn.Cond{If: slices.Clone(guards), Else: func() []clientv3.Op { return slices.Concat(read, changes) }}
		for _, r := range batch[:n] {
			cond.If = append(cond.If, d.store.unchangedSince(d.since, r)...)
			cond.Then = append(cond.Then, d.store.rewriteOps(d.since, r)...)
			read = append(read, clientv3.OpGet(r.ownershipKey), clientv3.OpGet(r.checkpointKey))
		}

		return cond
	})
}

// guards returns the compares that fail if a partition of a batch may be needed again, and the reads that show which.
func (d *departedDeletion) guards(batch []rewrite, controlsAt int64) (compares []clientv3.Cmp, reads []clientv3.Op) {
	keys := d.store.Session.Keys

	// Each change of a paged set puts its head. "0" is the character after "/", so the read includes the pages.
	for _, kind := range []string{controlPartitions, ControlAbandoned} {
		head := keys.Control(d.since.Group, kind)
		compares = append(compares, txn.NotPutSince(head, d.setsAt))
		reads = append(reads, clientv3.OpGet(head, clientv3.WithRange(head+"0"), clientv3.WithMinModRev(d.setsAt+1)))
	}

	// Two more compares for each partition would double the number of transactions.
	for _, kind := range []ControlKind{Pause, Pin} {
		from := keys.Control(d.since.Group, string(kind), batch[0].target.PartitionID)
		to := keys.Control(d.since.Group, string(kind), batch[len(batch)-1].target.PartitionID) + "\x00"
		compares = append(compares, txn.NotPutSince(from, controlsAt).WithRange(to))
		reads = append(reads, clientv3.OpGet(from, clientv3.WithRange(to), clientv3.WithMinModRev(controlsAt+1)))
	}

	return compares, reads
}

// namedBy returns the partitions in the records that the reads of [departedDeletion.guards] have returned.
func (d *departedDeletion) namedBy(changed []*mvccpb.KeyValue) (map[string]bool, error) {
	named := make(map[string]bool)

	for _, kv := range changed {
		ids, err := partitionsIn(d.store.Session.Keys, kv)
		if err != nil {
			return nil, fmt.Errorf("tell which partitions have returned: %w", record.Corrupt(kv, err))
		}

		for _, id := range ids {
			named[id] = true
		}
	}

	return named, nil
}

// partitionsIn returns the partitions of a pause, a pin, or a record of the list or of the abandoned partitions. Any
// other key has none.
func partitionsIn(keys record.Keys, kv *mvccpb.KeyValue) ([]string, error) {
	_, _, name, _ := keys.Parse(string(kv.Key))

	switch kind, names := record.SplitControl(name); {
	case kind == string(Pause), kind == string(Pin):
		return names, nil
	case name == controlPartitions:
		head, err := decodeListHead(kv.Value)
		if head.Partial {
			return nil, &tenure.RecordError{Field: "partial", Err: errors.New("the list is being written anew")}
		}

		return head.Partitions, err
	case name == ControlAbandoned:
		head, err := decodeAbandonedHead(kv.Value)
		return head.Partitions, err
	case isPage(keys, string(kv.Key)):
		page, err := paged.DecodePage(kv.Value)
		return page.Partitions, err
	}

	return nil, nil
}

// spare keeps the checkpoints of those partitions that are needed.
func (d *departedDeletion) spare(isNeeded map[string]bool) {
	d.left = slices.DeleteFunc(d.left, func(r rewrite) bool {
		id := r.target.PartitionID
		if isNeeded[id] {
			d.spared = append(d.spared, id)
		}

		return isNeeded[id]
	})
}
