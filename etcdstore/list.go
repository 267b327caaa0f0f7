package etcdstore

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// ListOwnership returns the group's ownership records in key order, at most one per partition. A partition is unowned
// if it has no record, or if its record has no OwnerID. A record without a lease, as in a mirrored or restored etcd,
// would never expire, so it also counts as unowned and is listed without an OwnerID.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied];
// [tenure.ErrCorruptRecord], whose [tenure.RecordError]s contain the keys and ETags. Valid records are returned even if
// others are corrupt.
func (s *Store) ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error) {
	return list(ctx, s, group, record.KindOwnership, record.ReadOwnership)
}

// ListCheckpoints returns the group's checkpoints.
//
// Errors are as for [Store.ListOwnership]. Valid records are returned even if others are corrupt.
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

	all := make([]T, 0, len(kvs))
	prefix := len(s.session.Keys.Key(group, kind, ""))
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
