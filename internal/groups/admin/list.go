package admin

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// ListForeign returns the keys under a group's prefix that [DeleteGroup] does not delete: keys of other programs
// and later versions, and corrupt records.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func ListForeign(ctx context.Context, s *groups.Store, group tenure.Group) ([]string, error) {
	if err := validate.Group(group).Err(); err != nil {
		return nil, err
	}

	var foreign []string
	err := s.Scan(ctx, s.Session.Keys.Group(group), func(kvs []*mvccpb.KeyValue) error {
		for _, kv := range kvs {
			if !groups.IsRecord(s.Session.Keys, kv) {
				foreign = append(foreign, string(kv.Key))
			}
		}

		return nil
	})

	return foreign, err
}

// ListMembers returns the members of a group. It ignores records that cannot be decoded, because later versions may
// have written them.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func ListMembers(ctx context.Context, s *groups.Store, group tenure.Group) ([]groups.MemberRecord, error) {
	kvs, _, err := s.Session.List(ctx, group, record.KindMember)
	if err != nil {
		return nil, err
	}

	members := make([]groups.MemberRecord, 0, len(kvs))
	for _, kv := range kvs {
		if m, err := groups.DecodeMember(kv.Value); err == nil && kv.Lease != 0 {
			members = append(members, m)
		}
	}

	return members, nil
}
