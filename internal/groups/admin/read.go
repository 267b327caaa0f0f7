package admin

import (
	"context"
	"net/url"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is how to learn something about a group without reading all of it.

// Read returns the snapshot with which [Watch] would begin.
//
// Errors: those of [Watch].
func Read(ctx context.Context, s *groups.Store, group tenure.Group, options *WatchOptions) (*groups.Snapshot, error) {
	m, err := Watch(ctx, s, group, options)
	if err != nil {
		return nil, err
	}
	defer m.Close()

	return m.Snapshot(), nil
}

// LargeGroup is the number of keys above which it pays to read only some of them.
const LargeGroup = 10_000

// IsLarge reports whether a group has more than [LargeGroup] keys.
//
// Errors: ctx's error; [tenure.ErrPermissionDenied].
func IsLarge(ctx context.Context, s *groups.Store, group tenure.Group) (bool, error) {
	found, err := s.Session.Txn.Get(ctx, s.Session.Keys.Group(group), clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return false, err
	}

	return found.Count > LargeGroup, nil
}

// Exists reports whether a snapshot of the whole group would not be empty, see [groups.Snapshot.IsEmpty].
//
// Errors: those of [Watch].
func Exists(ctx context.Context, s *groups.Store, group tenure.Group) (bool, error) {
	keys := s.Session.Keys

	// Each of these keys counts, as a valid record or as a corrupt one. A group without any is small.
	found, err := s.Session.Txn.Commit(ctx, nil, []clientv3.Op{
		clientv3.OpGet(s.KindKey(group), clientv3.WithCountOnly()),
		clientv3.OpGet(keys.Key(group, record.KindCheckpoint, ""), clientv3.WithPrefix(), clientv3.WithCountOnly()),
		clientv3.OpGet(keys.Key(group, record.KindOwnership, ""), clientv3.WithPrefix(), clientv3.WithCountOnly()),
	}, nil)
	if err != nil {
		return false, err
	}

	for _, response := range found.Responses {
		if response.GetResponseRange().GetCount() > 0 {
			return true, nil
		}
	}

	whole, err := Read(ctx, s, group, &WatchOptions{Checkpoints: true})

	return err == nil && !whole.IsEmpty(), err
}

// LatestCheckpoints returns up to n partitions whose checkpoints were written last.
//
// Errors: ctx's error; [tenure.ErrPermissionDenied].
func LatestCheckpoints(ctx context.Context, s *groups.Store, group tenure.Group, n int64) (ids []string, err error) {
	found, err := s.Session.Txn.Get(ctx, s.Session.Keys.Key(group, record.KindCheckpoint, ""), clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend), clientv3.WithLimit(n), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}

	for _, kv := range found.Kvs {
		if _, _, id, err := s.Session.Keys.Parse(string(kv.Key)); err == nil {
			ids = append(ids, id)
		}
	}

	return ids, nil
}

// PartitionsWithPrefix returns the partitions that begin with a prefix, and have a checkpoint, an ownership or a pause.
// It reads up to limit keys of each kind, and returns a partition once for each.
//
// Errors: ctx's error; [tenure.ErrPermissionDenied].
func PartitionsWithPrefix(
	ctx context.Context, s *groups.Store, group tenure.Group, prefix string, limit int64,
) (ids []string, _ error) {
	keys := s.Session.Keys

	for _, kind := range []string{
		keys.Key(group, record.KindCheckpoint, ""),
		keys.Key(group, record.KindOwnership, ""),
		keys.Control(group, record.ControlPause, ""),
	} {
		found, err := s.Session.Txn.Get(ctx, kind+url.PathEscape(prefix),
			clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithLimit(limit))
		if err != nil {
			return nil, err
		}

		for _, kv := range found.Kvs {
			if id, err := record.UnescapeSegment(string(kv.Key[len(kind):])); err == nil {
				ids = append(ids, id)
			}
		}
	}

	return ids, nil
}
