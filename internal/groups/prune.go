package groups

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// Prune removes departed partitions from the group's list. It returns false if the list has changed since the view, or
// the plan changes meanwhile. The view must come from [Reader.Read]. departed must be in byte order, in no assignment,
// and [Store.Unowned].
//
// Errors: [ErrTooManyPartitions]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied]; [tenure.ErrNoSpace].
func (p *Planner) Prune(ctx context.Context, view *Reader, departed []string) (isComplete bool, _ error) {
	left := slices.DeleteFunc(slices.Clone(view.list.ids), func(id string) bool {
		_, isRemoved := slices.BinarySearch(departed, id)
		return isRemoved
	})

	// If this request is delayed, and a later plan assigns one of the partitions again, we would stop it.
	return p.store.changeList(ctx, p.group, listChange{
		from: view.list, to: left, size: p.PageSize, conditions: []clientv3.Cmp{p.isSamePlan()},
	})
}

// isSamePlan fails after this planner's next plan, or once another has taken over.
func (p *Planner) isSamePlan() clientv3.Cmp { return txn.Unchanged(p.key, p.fence) }

// Unowned returns those of the partitions that have no owner. A corrupt ownership has none.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) Unowned(ctx context.Context, group tenure.Group, ids []string) ([]string, error) {
	// All ownerships together are several times as long as the list, so read only these.
	reads := make([]txn.Cond, len(ids))
	for i, id := range ids {
		reads[i].Then = []clientv3.Op{clientv3.OpGet(s.Session.Keys.Key(group, record.KindOwnership, id))}
	}

	results := s.Session.Txn.CommitAll(ctx, reads)

	var unowned []string
	for i, id := range ids {
		if err := results[i].Err; err != nil {
			return nil, err
		}

		if kv := results[i].Record(0); kv != nil {
			if o, _ := record.ReadOwnership(group, id, kv); o.OwnerID != "" {
				continue
			}
		}

		unowned = append(unowned, id)
	}

	return unowned, nil
}
