package etcdstore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/heal"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// This file gives package heal what a store knows, in case etcd loses its data.

// lastCheckpoints returns the partitions whose records the store believed to be its own while it trusted its lease.
func (s *Store) lastCheckpoints() []heal.Owned {
	s.mu.Lock()
	defer s.mu.Unlock()

	all := maps.Clone(s.lostInOutage)
	for key, known := range s.entries {
		if known.hasLastCheckpoint() {
			all[key] = known.lastCheckpoint()
		}
	}

	byID := func(a, b heal.Owned) int { return cmp.Compare(a.PartitionID, b.PartitionID) }

	return slices.SortedFunc(maps.Values(all), byID)
}

// hasLastCheckpoint reports whether the store can vouch for the partition's checkpoint, or for its absence. A
// relinquished or taken partition has probably advanced under another owner.
func (e *entry) hasLastCheckpoint() bool {
	return e.claim != nil && e.claim.record.OwnerID != "" && !e.isTaken()
}

// lastCheckpoint returns what package heal needs to know of the entry's claim.
func (e *entry) lastCheckpoint() heal.Owned {
	c := e.claim

	return heal.Owned{
		Group: c.record.Group, PartitionID: c.record.PartitionID, Fence: e.revision,
		Checkpoint: c.last, Revision: c.expected,
	}
}

// noteLossInOutage keeps the checkpoint of a claim that a response has shown to be lost, if its term had already ended.
// That response may come from an empty etcd that has passed the old one's revision. An owner that it shows is then no
// successor, and the reclaim must put our checkpoint back. The caller must hold Store.mu.
func (s *Store) noteLossInOutage(claim *Claim, succeededAt int64) {
	known := s.entries[claim.key]
	if known.claim != claim || known.term.Err() == nil || !known.hasLastCheckpoint() {
		return
	}

	lost := known.lastCheckpoint()
	lost.SucceededAt = succeededAt
	s.lostInOutage[claim.key] = lost
}

// forgetLostInOutage is called once package heal has seen these partitions. They have other owners, so their
// checkpoints would be outdated at the next loss.
func (s *Store) forgetLostInOutage() {
	s.mu.Lock()
	defer s.mu.Unlock()

	clear(s.lostInOutage)
}

// logPositionsIfStranded logs the store's checkpoints if only a cluster responds that its client does not follow. The
// operator may have to restart the process, which is the only one that has them. Call it when a term has ended. It
// returns once there is another.
func (s *Store) logPositionsIfStranded() {
	client, canTell := s.session.Client.Lease.(etcdrpc.Pinned)

	for canTell && s.session.Keeper.Err() != nil {
		if client.IsStranded() {
			s.logPositions()
			return
		}

		if retry.Sleep(s.session.Context(), time.Second) != nil {
			return
		}
	}
}

// logPositionsIfCutOff logs the checkpoints of a store that closes without a lease.
func (s *Store) logPositionsIfCutOff() {
	if keeper := s.session.Keeper; keeper != nil && keeper.Err() != nil {
		s.logFinalPositions()
	}
}

// logFinalPositions logs the checkpoints of a store that closes without etcd, once. If etcd returns empty, no process
// can put them back.
func (s *Store) logFinalPositions() { s.finalPositions.Do(s.logPositions) }

// logPositions logs the checkpoints that have no known successor. A program may well stop because it has seen one.
func (s *Store) logPositions() {
	hasSuccessor := func(o heal.Owned) bool { return o.SucceededAt > 0 }
	heal.LogPositions(s.session.Log, slices.DeleteFunc(s.lastCheckpoints(), hasSuccessor))
}

// groupMemory is what listings have shown about a whole group.
type groupMemory struct {
	owned          map[string]bool // the partitions that have had an owner or a pause; nil before the first listing
	hasCheckpoints bool
}

// readsToRemember returns the operations that a listing needs for [CheckpointStore.remember]. Once the group is known
// to have checkpoints, there are none.
//
// A Processor without partitions never lists the checkpoints, but may be the first to return after a loss. And a
// partition that an earlier loss has left paused has no other record, but must stay paused after the next one.
func (cs *CheckpointStore) readsToRemember(group tenure.Group) []clientv3.Op {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	if g := cs.groups[group]; g != nil && g.memory.hasCheckpoints {
		return nil
	}

	return []clientv3.Op{
		cs.session.Keys.AnyCheckpoint(group),
		clientv3.OpGet(cs.pausePrefix(group), clientv3.WithPrefix(), clientv3.WithKeysOnly()),
	}
}

func (cs *CheckpointStore) pausePrefix(group tenure.Group) string {
	return cs.session.Keys.Control(group, record.ControlPause) + "/"
}

// remember adds a listing to the memory of a group. found has the responses to [CheckpointStore.readsToRemember].
func (cs *CheckpointStore) remember(group tenure.Group, listed []tenure.Ownership, found []*pb.ResponseOp) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	memory := &cs.group(group).memory
	if memory.owned == nil {
		memory.owned = make(map[string]bool)
		cs.session.Remember(group, func() session.Memory { return cs.recall(group) })
	}

	for _, o := range listed {
		memory.owned[o.PartitionID] = true
	}

	if len(found) == 0 {
		return
	}

	memory.hasCheckpoints = memory.hasCheckpoints || len(found[0].GetResponseRange().GetKvs()) > 0

	for _, pause := range found[1].GetResponseRange().GetKvs() {
		if id, err := record.UnescapeSegment(string(pause.Key[len(cs.pausePrefix(group)):])); err == nil {
			memory.owned[id] = true
		}
	}
}

// recall returns what the store knows about a group whose records etcd has lost.
func (cs *CheckpointStore) recall(group tenure.Group) session.Memory {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	// The mark was one of those records.
	g := cs.group(group)
	g.isMarked = false

	return session.Memory{
		Partitions:     slices.AppendSeq(slices.Collect(maps.Keys(g.memory.owned)), maps.Keys(g.readers)),
		HasCheckpoints: g.memory.hasCheckpoints,
	}
}

// pauseKeyFor returns the key of the pause that a claim must compare, or "". Only members obey an operator's pause. But
// no owner may gain a partition whose checkpoint etcd has lost, because it would start over.
//
// Nor may a Processor keep one. It was first on the empty etcd, and no planner would take the partition from it.
func (s *Store) pauseKeyFor(wanted tenure.Ownership, plan claimPlan, obeysOperators bool) string {
	isRefusable := wanted.OwnerID != "" && (plan.continues == nil || wanted.Processor)
	if !obeysOperators && !isRefusable {
		return ""
	}

	return s.session.Keys.Control(wanted.Group, record.ControlPause, wanted.PartitionID)
}

// releaseRefused releases the partitions whose renewal the pause of a loss has refused. If their records stayed, an
// operator could not import their checkpoints. A member releases its own.
func (s *Store) releaseRefused(ctx context.Context, attempts []*attempt) {
	var refused []*Claim
	for _, a := range attempts {
		if a.outcome == attemptPaused && !a.obeysOperators && a.plan.continues != nil {
			refused = append(refused, a.plan.continues)
		}
	}

	if len(refused) > 0 {
		// If it fails, the store tries again.
		_ = s.release(ctx, refused...)
	}
}

// errLostPause is the error of a former owner's checkpoint for a partition that a loss has paused.
func errLostPause(at tenure.Checkpoint) error {
	return fmt.Errorf("%w: partition %.128q is paused, because etcd has lost its data", tenure.ErrOwnershipLost,
		at.PartitionID)
}
