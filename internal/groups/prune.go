package groups

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
)

// Prune removes those of the departed partitions from the group's list that have no owner, and returns them. It returns
// none if the list has changed since the view, or the plan changes meanwhile. The view must come from [Reader.Read].
// departed must be in byte order, in its list, and in no assignment.
//
// Errors: [ErrTooManyPartitions]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied]; [tenure.ErrNoSpace].
func (p *Planner) Prune(ctx context.Context, view *Reader, departed []string) (removed []string, _ error) {
	unowned, err := p.unowned(ctx, departed)
	if err != nil || len(unowned) == 0 {
		return nil, err
	}

	left := slices.DeleteFunc(slices.Clone(view.list.ids), func(id string) bool {
		_, isRemoved := slices.BinarySearch(unowned, id)
		return isRemoved
	})

	// If this request is delayed, and a later plan assigns one of the partitions again, we would stop it.
	isSamePlan := txn.Unchanged(p.key, p.fence)

	isComplete, err := p.store.changeList(ctx, p.group, listChange{
		from: view.list, to: left, size: p.PageSize, conditions: []clientv3.Cmp{isSamePlan},
	})
	if !isComplete {
		return nil, err
	}

	return unowned, nil
}

// unowned returns those of the partitions that have no owner. A corrupt ownership has none.
func (p *Planner) unowned(ctx context.Context, ids []string) ([]string, error) {
	// All ownerships together are several times as long as the list, so read only these.
	reads := make([]txn.Cond, len(ids))
	for i, id := range ids {
		reads[i].Then = []clientv3.Op{clientv3.OpGet(p.store.Session.Keys.Key(p.group, record.KindOwnership, id))}
	}

	results := p.store.Session.Txn.CommitAll(ctx, reads)

	var unowned []string
	for i, id := range ids {
		if err := results[i].Err; err != nil {
			return nil, err
		}

		if kv := results[i].Record(0); kv != nil {
			if o, _ := record.ReadOwnership(p.group, id, kv); o.OwnerID != "" {
				continue
			}
		}

		unowned = append(unowned, id)
	}

	return unowned, nil
}
