package etcdstore

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
)

// markGroup records once that an SDK client consumes in a group, so that "tenure consume" does not take its events
// while it is stopped. Call it after the store has accepted a write, which shows that the group has no later format.
func (cs *CheckpointStore) markGroup(ctx context.Context, name tenure.Group) {
	cs.mu.Lock()
	g := cs.group(name)
	isMarked := g.isMarked
	cs.mu.Unlock()

	if isMarked {
		return
	}

	// An error would stop the Processor, although its write has succeeded. Its next one tries again.
	mark := cs.session.Keys.MarkProgram(name, "an Event Hubs SDK client")
	if _, err := cs.session.Txn.Commit(ctx, nil, []clientv3.Op{mark}, nil); err != nil {
		cs.session.Log.Debug("group not marked as a program's (will retry)", zap.Error(err))
		return
	}

	cs.mu.Lock()
	defer cs.mu.Unlock()

	g.isMarked = true
}
