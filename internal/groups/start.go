package groups

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// IsNew reports whether the group may still get a start position: it has no checkpoint and no list of partitions. In
// any other group that could skip events, because a partition without a checkpoint may have been added after the start.
// The snapshot must include checkpoints.
func (s *Snapshot) IsNew() bool {
	// A corrupt record may be a checkpoint or the list. An empty list belongs to a group whose partitions have all left.
	isReadable := len(s.Corrupt) == 0 && s.LaterFormat == nil
	hasRun := s.Checkpoints.Len() > 0 || s.Controls.Partitions != nil || s.Controls.Loss != nil

	// A process that heals the group pauses its partitions before it states the loss.
	isPausedByLoss := func(pause Control) bool { return pause.Lost }
	isHealing := slices.ContainsFunc(slices.Collect(maps.Values(s.Controls.Paused)), isPausedByLoss)

	return isReadable && !hasRun && !isHealing
}

// UnlessPaused returns an operation for the first checkpoint of a partition, which makes it fail if the partition is
// paused.
//
// Suppose that a new process has claimed a partition in an empty etcd, and is looking up its latest event when a
// survivor pauses it. There is no checkpoint to delete yet, and one that came later would pass for the partition's
// progress.
func (s *Store) UnlessPaused(group tenure.Group, partition string) clientv3.Op {
	isNotPaused := txn.Unchanged(s.Session.Keys.Control(group, record.ControlPause, partition), 0)
	return clientv3.OpTxn([]clientv3.Cmp{isNotPaused}, nil, nil)
}

// Start stores the first checkpoints of a new group, and lists their partitions, if nothing was written to the group
// since the snapshot. It uses one transaction: a group with only some of them would no longer be new, and never get the
// others. With etcd's default limits, that is enough for 2,000 partitions.
//
// Errors: [tenure.ErrInvalidArgument] and [ErrOwned] before any request is sent; [tenure.ErrCheckpointConflict] if the
// group is not new, or has changed; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied]. An error also wraps
// [tenure.ErrOutcomeUnknown] if the transaction may have succeeded or may still succeed.
func (s *Store) Start(ctx context.Context, since *Snapshot, all []PartitionRecords) error {
	if !since.IsNew() {
		return fmt.Errorf("%w: the group has started", tenure.ErrCheckpointConflict)
	}

	if err := s.validateRewrites(since, all, &RewriteOptions{}); err != nil || len(all) == 0 {
		return err
	}

	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	keys := s.Session.Keys
	writeID := s.Session.NewID()

	ids := make([]string, len(all))
	puts := make([]clientv3.Op, len(all))
	for i, r := range all {
		c := r.Checkpoint
		c.LastModifiedTime = time.Now()
		key := keys.Key(c.Group, record.KindCheckpoint, c.PartitionID)
		puts[i] = clientv3.OpPut(key, string(record.EncodeCheckpoint(c, writeID)))
		ids[i] = c.PartitionID
	}

	// Without the list, the first member would take a partition that is added before it joins for an original one, and
	// might start at its latest event.
	slices.Sort(ids)
	list := clientv3.OpPut(keys.Control(since.Group, controlPartitions), string(EncodePartitions(ids)))

	// etcd limits the sum of a transaction's widths at each level of nesting, which is smallest for a square.
	then := []clientv3.Op{list}
	for row := range slices.Chunk(puts, int(math.Sqrt(float64(len(puts))))) {
		then = append(then, clientv3.OpTxn(nil, row, nil))
	}

	unchanged := txn.NonePutSince(keys.Group(since.Group), since.Revision)
	readFirst := clientv3.OpGet(string(puts[0].KeyBytes()))

	response, err := s.Session.Txn.Commit(ctx, []clientv3.Cmp{unchanged}, then, []clientv3.Op{readFirst})
	if err != nil || response.Succeeded {
		return err
	}

	// An earlier copy of the request may have been applied, and its response lost.
	if record.WriteID(response.Record(0)) == writeID {
		return nil
	}

	return txn.UnknownIf(response.Repeated, fmt.Errorf("%w: the group has changed", tenure.ErrCheckpointConflict))
}
