package etcdstore

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// ListOwnership returns the group's ownership records, at most one for each partition, in the order of their keys. A
// partition without a record is unowned. So is one whose record has no OwnerID, or no lease, as in a mirrored or
// restored etcd, because it would never expire: it is listed without an OwnerID.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied];
// [tenure.ErrCorruptRecord], whose [tenure.RecordError]s contain the keys and etags. Valid records are returned even
// with an [tenure.ErrCorruptRecord].
func (s *Store) ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error) {
	return list(ctx, s, group, record.KindOwnership, record.ReadOwnership)
}

// ListCheckpoints returns the group's checkpoints.
//
// Errors: those of [Store.ListOwnership]. Valid records are returned even with an [tenure.ErrCorruptRecord].
func (s *Store) ListCheckpoints(ctx context.Context, group tenure.Group) ([]tenure.Checkpoint, error) {
	return list(ctx, s, group, record.KindCheckpoint, record.ReadCheckpoint)
}

// list returns all records of one kind, decoded with [record.ReadOwnership] or [record.ReadCheckpoint].
func list[T any](
	ctx context.Context, s *Store, group tenure.Group, kind record.Kind,
	read func(tenure.Group, string, *mvccpb.KeyValue) (T, error),
) ([]T, error) {
	kvs, _, err := s.session.List(ctx, group, kind)
	if err != nil {
		return nil, err
	}
	all, prefix := make([]T, 0, len(kvs)), len(s.session.Keys.Key(group, kind, ""))
	var corrupt []error
	for _, kv := range kvs {
		var value T
		partition, err := record.UnescapeSegment(string(kv.Key[prefix:]))
		if err == nil {
			value, err = read(group, partition, kv)
		}
		if err != nil {
			corrupt = append(corrupt, record.Corrupt(kv, err))
			continue
		}
		all = append(all, value)
	}
	return all, errors.Join(corrupt...)
}
