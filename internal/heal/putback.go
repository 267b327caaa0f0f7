package heal

import (
	"bytes"
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// partition is a partition that the process has owned, with the records that etcd has now. Either may be nil.
type partition struct {
	Owned

	pause, stored *mvccpb.KeyValue
}

// putBack is the second step. It reports whether it has written anything.
func (g *group) putBack(ctx context.Context, isProven bool) (bool, error) {
	healed := 0

	var superseded []Owned

	// If another client changes a partition's records between the read and the write, decide again.
	for pending := g.owned; len(pending) > 0; {
		partitions, err := g.read(ctx, pending)
		if err != nil {
			return false, err
		}

		var writes []txn.Cond
		var written []Owned

		for _, p := range partitions {
			vouches, err := g.vouchesFor(ctx, p, isProven)

			switch {
			case err != nil:
				return false, err
			case vouches:
				writes = append(writes, g.transaction(p))
				written = append(written, p.Owned)
			case isProven && !bytes.Equal(p.stored.GetValue(), p.Checkpoint):
				superseded = append(superseded, p.Owned)
			}
		}

		results, err := g.session.CommitEach(ctx, "checkpoints", writes)
		if err != nil {
			return false, err
		}

		pending = nil
		for i, result := range results {
			if result.Succeeded {
				healed++
			} else {
				pending = append(pending, written[i])
			}
		}
	}

	if healed > 0 {
		g.session.Log.Warn("checkpoints put back after etcd has lost data", zap.Stringer("group", g.name),
			zap.Int("partitions", healed))
	}

	// The group has continued without this process. Only an operator can tell which position is the better one.
	LogPositions(g.session.Log, superseded)

	return healed > 0, nil
}

// read returns the partitions with their current records.
func (g *group) read(ctx context.Context, owned []Owned) ([]partition, error) {
	reads := make([]txn.Cond, len(owned))
	for i, o := range owned {
		reads[i].Then = []clientv3.Op{
			clientv3.OpGet(g.control(record.ControlPause, o.PartitionID)),
			clientv3.OpGet(g.checkpointKey(o.PartitionID)),
		}
	}

	results, err := g.session.CommitEach(ctx, "reads of checkpoints", reads)
	if err != nil {
		return nil, err
	}

	partitions := make([]partition, len(owned))
	for i, result := range results {
		partitions[i] = partition{Owned: owned[i], pause: result.Record(0), stored: result.Record(1)}
	}

	return partitions, nil
}

// vouchesFor reports whether a partition should get the process's checkpoint back, or none if the process had none.
func (g *group) vouchesFor(ctx context.Context, p partition, isProven bool) (bool, error) {
	// A checkpoint that we could not read may be incomplete, and one of a later version must stay.
	if _, _, err := record.DecodeCheckpoint(p.Checkpoint); p.Checkpoint != nil && err != nil {
		return false, nil //nolint:nilerr // Such a checkpoint must not stop the healing of the others.
	}

	if record.RefuseLater(p.stored) != nil {
		return false, nil //nolint:nilerr // likewise
	}

	isPaused := record.IsLossPause(p.pause.GetValue())

	// The process that has paused the group may not have known this partition, or an operator's pause has
	// replaced its own.
	if isProven {
		return isPaused || (p.stored == nil && p.Checkpoint != nil), nil
	}

	if !isPaused || p.Checkpoint == nil {
		return false, nil
	}

	// Suppose that this process was the first on the empty etcd, started the partition in the wrong place, and has now
	// lost its lease in an ordinary way. Its checkpoint must not lift the pause.
	isDoubtful, err := g.mayBeFromHere(ctx, p)

	return !isDoubtful, err
}

// mayBeFromHere reports whether the process may have its checkpoint from this etcd, and not from a lost one.
func (g *group) mayBeFromHere(ctx context.Context, p partition) (bool, error) {
	// Only the first step deletes checkpoints, and it does so before the mark.
	if p.stored == nil && p.Revision > g.mark.ModRevision {
		return false, nil
	}

	if p.stored.GetModRevision() == p.Revision || g.session.IsOwn(record.WriteID(p.stored)) {
		return true, nil
	}

	// The first step has deleted it, or another new process has replaced it, so only etcd's history can tell.
	earlier, err := txn.Retry(ctx, g.session.Txn, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return g.session.Client.Get(ctx, g.checkpointKey(p.PartitionID), clientv3.WithRev(p.Revision))
	})

	switch {
	case errors.Is(err, rpctypes.ErrCompacted):
		// A pause that stays needs an operator, but one that is wrongly lifted skips events.
		return true, nil
	case err != nil:
		return false, err
	}

	return len(earlier.Kvs) > 0 && bytes.Equal(earlier.Kvs[0].Value, p.Checkpoint), nil
}

// transaction returns the transaction that puts a partition's checkpoint back, and lifts the pause of the loss.
//
// It leaves the ownership alone. If a new process has claimed the partition, its next checkpoint conflicts with this
// one, and it restarts here.
func (g *group) transaction(p partition) txn.Cond {
	pauseKey := g.control(record.ControlPause, p.PartitionID)
	write := txn.Cond{If: []clientv3.Cmp{txn.Unchanged(pauseKey, p.pause.GetModRevision())}}

	if record.IsLossPause(p.pause.GetValue()) {
		write.Then = append(write.Then, clientv3.OpDelete(pauseKey))
	} else {
		write.If = append(write.If, txn.Unchanged(g.checkpointKey(p.PartitionID), 0))
	}

	if p.Checkpoint == nil {
		return write
	}

	write.Then = append(write.Then, clientv3.OpPut(g.checkpointKey(p.PartitionID), string(p.Checkpoint)))

	// vouchesFor has decoded it.
	if c, _, _ := record.DecodeCheckpoint(p.Checkpoint); c.State.Finished {
		write.Then = append(write.Then, clientv3.OpPut(g.control(record.ControlFinished, p.PartitionID), "{}"))
	}

	return write
}

func (g *group) checkpointKey(id string) string {
	return g.session.Keys.Key(g.name, record.KindCheckpoint, id)
}
