package admin

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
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
