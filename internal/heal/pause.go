package heal

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
)

// settledAfter is how long a group must have run on the new etcd until a returning process no longer pauses it.
//
// A process that has started during the outage remembers nothing, and may reach etcd a moment before the others. They
// must stop it. But if the whole fleet was replaced, and one straggler returns minutes later, no other process would
// ever lift its pauses.
const settledAfter = time.Minute

// runbook tells an operator what to do after a loss.
const runbook = "docs/runbooks/etcd-lost.md"

// pause is the first step. If another process has taken it, pause only adds the operators' pauses that it has missed.
func (g *group) pause(ctx context.Context, memory session.Memory, lostRevision int64) error {
	for g.needsPause(memory) {
		if err := g.pauseAll(ctx, memory, lostRevision); err != nil {
			return err
		}
	}

	return g.correctPauses(ctx, memory.Pauses)
}

// needsPause reports whether the first step is still to be taken.
//
// The first process with proof may have been cut off since before the group's first checkpoint. If its mark were final,
// no process would pause the partitions of a dead owner.
func (g *group) needsPause(memory session.Memory) bool {
	if g.mark == nil {
		return true
	}

	// Even a corrupt mark counts.
	loss, _ := record.Decode[record.Loss](g.mark.Value)

	return loss.Provisional && g.hasCheckpoints(memory)
}

// hasCheckpoints reports whether the process knows that the group had a position to lose.
func (g *group) hasCheckpoints(memory session.Memory) bool {
	return memory.HasCheckpoints || slices.ContainsFunc(g.owned, func(o Owned) bool { return o.Checkpoint != nil })
}

// pauseAll pauses the partitions, and then marks the group. Several processes may do that concurrently, so
// it reads the mark that has won.
func (g *group) pauseAll(ctx context.Context, memory session.Memory, lostRevision int64) error {
	keys := g.session.Keys
	found, err := g.session.Txn.Commit(ctx, nil, []clientv3.Op{
		clientv3.OpGet(keys.Key(g.name, record.KindOwnership, ""), clientv3.WithPrefix()),
		clientv3.OpGet(keys.Key(g.name, record.KindCheckpoint, ""), clientv3.WithPrefix()),
	}, nil)
	if err != nil {
		return err
	}

	var pauses map[string]string
	checkpoints := found.Responses[1].GetResponseRange().GetKvs()
	if !isSettled(found.Responses[0].GetResponseRange().GetKvs(), checkpoints) {
		pauses = g.wantedPauses(memory)
	}

	// Once the group is marked, owners lift pauses. A slower process must not set those again.
	markKey := g.control(record.ControlLost)
	isUnmarked := txn.Unchanged(markKey, g.mark.GetModRevision())

	if err := g.setPauses(ctx, pauses, checkpoints, isUnmarked); err != nil {
		return err
	}

	loss := record.Loss{Revision: lostRevision, Provisional: !g.hasCheckpoints(memory), NoticedAt: time.Now()}
	readMark := clientv3.OpGet(markKey)
	mark := []clientv3.Op{clientv3.OpPut(markKey, string(record.Encode(loss)))}

	// Members that join later read the pauses only if this record exists.
	if len(memory.Pauses) > 0 {
		mark = append(mark, clientv3.OpPut(g.control(record.ControlChanges), "{}"))
	}

	marked, err := g.session.Txn.Commit(ctx, []clientv3.Cmp{isUnmarked}, append(mark, readMark),
		[]clientv3.Op{readMark})
	if err != nil {
		return err
	}

	g.mark = marked.Record(len(marked.Responses) - 1)

	if marked.Succeeded && len(pauses) > len(memory.Pauses) {
		g.session.Log.Error("group paused until its owners have put their checkpoints back",
			zap.Stringer("group", g.name), zap.Int("partitions", len(pauses)),
			zap.String("remedy", "do not restart the fleet; if partitions stay paused, see "+runbook))
	}

	return nil
}

// setPauses pauses partitions that have no pause yet, and deletes their checkpoints. found has the checkpoints that
// etcd had a moment ago.
//
// Suppose that a new process was first, and has stored the latest event. If that checkpoint outlasted the pause, it
// would pass for progress: an import would spare it, and the partition would resume beyond the events of the outage. An
// operator's early import is deleted too, because no field tells it for certain from such a checkpoint.
func (g *group) setPauses(
	ctx context.Context, pauses map[string]string, found []*mvccpb.KeyValue, isUnmarked clientv3.Cmp,
) error {
	stored := make(map[string]*mvccpb.KeyValue, len(found))
	for _, kv := range found {
		stored[string(kv.Key)] = kv
	}

	ids := slices.Sorted(maps.Keys(pauses))
	writes := make([]txn.Cond, len(ids))
	for i, id := range ids {
		key := g.control(record.ControlPause, id)
		writes[i] = txn.Cond{
			If:   []clientv3.Cmp{isUnmarked, txn.Unchanged(key, 0)},
			Then: []clientv3.Op{clientv3.OpPut(key, pauses[id])},
		}

		if checkpoint := g.checkpointKey(id); mayBeMisplaced(stored[checkpoint]) {
			writes[i].Then = append(writes[i].Then, clientv3.OpDelete(checkpoint))
		}
	}

	results, err := g.session.CommitEach(ctx, "pauses", writes)
	if err != nil {
		return err
	}

	for i, id := range ids {
		if kv := stored[g.checkpointKey(id)]; kv != nil && mayBeMisplaced(kv) && results[i].Succeeded {
			g.logDeleted(id, kv)
		}
	}

	return nil
}

// mayBeMisplaced reports whether a checkpoint in the new etcd may be beyond events that no process has handled. It may
// be nil, and be written before the pause. A part that is finished has had all its work done, and a record that we
// cannot read is not ours to delete.
func mayBeMisplaced(kv *mvccpb.KeyValue) bool {
	if kv == nil {
		return true
	}

	c, _, err := record.DecodeCheckpoint(kv.Value)

	return err == nil && !c.State.Finished
}

// logDeleted does not use the form of [LogPositions], because the runbook imports all such lines.
func (g *group) logDeleted(id string, kv *mvccpb.KeyValue) {
	// mayBeMisplaced has decoded it.
	c, _, _ := record.DecodeCheckpoint(kv.Value)

	loglimit.Off(g.session.Log).Warn("checkpoint deleted, because it was stored after etcd had lost its data",
		zap.Stringer("group", g.name), zap.String("partition", id),
		zap.Int64("sequence_number", c.Position.SequenceNumber()),
		zap.String("remedy", "if you have imported it, and the partition stays paused, import it again"))
}

// wantedPauses returns the value of each partition's pause. That includes the partitions that have a checkpoint in
// the new etcd, because a new process may have started them in the wrong place.
func (g *group) wantedPauses(memory session.Memory) map[string]string {
	pauses := make(map[string]string)

	if g.hasCheckpoints(memory) {
		pause := record.EncodeLossPause()
		for _, id := range memory.Partitions {
			pauses[id] = pause
		}

		for _, o := range g.owned {
			pauses[o.PartitionID] = pause
		}
	}

	maps.Copy(pauses, memory.Pauses)

	return pauses
}

// isSettled reports whether a group's records show that it has been in the new etcd for a while. That is also true of a
// snapshot that was restored without raising the revision, whose checkpoints are merely old.
//
// etcd has no clock that we could read, so this compares ours with that of another process. If that is behind, its
// group continues as if the whole fleet had been replaced. If it is ahead, its group is paused.
func isSettled(ownerships, checkpoints []*mvccpb.KeyValue) bool {
	// The time of a corrupt record is zero.
	isOld := func(t time.Time) bool { return !t.IsZero() && time.Since(t) > settledAfter }

	isOldOwnership := func(kv *mvccpb.KeyValue) bool {
		o, _, _ := record.DecodeOwnership(kv.Value)
		return isOld(o.Since)
	}

	isOldCheckpoint := func(kv *mvccpb.KeyValue) bool {
		c, _, _ := record.DecodeCheckpoint(kv.Value)
		return isOld(c.LastModifiedTime)
	}

	return slices.ContainsFunc(ownerships, isOldOwnership) || slices.ContainsFunc(checkpoints, isOldCheckpoint)
}

// correctPauses replaces the pauses of the loss by those that operators had set before it. The first process may not
// have known them, and they must outlast "tenure partition resume --lost".
func (g *group) correctPauses(ctx context.Context, remembered map[string]string) error {
	ids := slices.Sorted(maps.Keys(remembered))

	reads := make([]txn.Cond, len(ids))
	for i, id := range ids {
		reads[i].Then = []clientv3.Op{clientv3.OpGet(g.control(record.ControlPause, id))}
	}

	found, err := g.session.CommitEach(ctx, "reads of pauses", reads)
	if err != nil {
		return err
	}

	var writes []txn.Cond
	for i, id := range ids {
		if pause := found[i].Record(0); record.IsLossPause(pause.GetValue()) {
			writes = append(writes, txn.Cond{
				If:   []clientv3.Cmp{txn.Unchanged(string(pause.Key), pause.ModRevision)},
				Then: []clientv3.Op{clientv3.OpPut(string(pause.Key), remembered[id])},
			})
		}
	}

	_, err = g.session.CommitEach(ctx, "pauses", writes)

	return err
}
