package groups

import (
	"context"
	"maps"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/record"
)

// Scan passes the records with a prefix to each, one page at a time, and stops at its first error. Each page is of the
// revision at which it is read, so a compaction cannot end a scan, however long each takes.
//
// Errors: those of each; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) Scan(ctx context.Context, prefix string, each func([]*mvccpb.KeyValue) error) error {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	pages := session.Pages{From: prefix, To: clientv3.GetPrefixRangeEnd(prefix), Size: session.PageSize, Fresh: true}
	_, err = s.Session.ListPages(ctx, pages, each)

	return err
}

// WithCheckpoints returns a copy of a snapshot without checkpoints that has these, which were read later.
//
// It omits those that were written after the snapshot. Suppose that a new partition is listed, claimed and checkpointed
// in between. With the older list, it would look like one that has left the group.
func (s *Snapshot) WithCheckpoints(keys record.Keys, kvs []*mvccpb.KeyValue) *Snapshot {
	with := new(*s)
	with.Checkpoints = Table[tenure.Checkpoint]{}
	with.Written = make(map[string]int64, len(kvs))
	with.Corrupt = maps.Clone(s.Corrupt)

	for _, kv := range kvs {
		if kv.ModRevision <= s.Revision {
			with.set(keys, kv)
		}
	}

	with.refuseLaterFormat()

	return with
}
