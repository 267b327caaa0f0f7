package session

import (
	"cmp"
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// PageSize is a good number of keys for one request. A response needs memory for three copies of its records. Smaller
// pages cost etcd more, because it counts the rest of the range for each.
const PageSize = 10_000

// Pages is a range of keys to list in several requests.
type Pages struct {
	From, To string
	Revision int64 // 0 means that of the first page
	Size     int64 // the keys in one request
}

// ListPages passes the records in a range to each, one page at a time, and returns their revision. It stops at the first
// error of each. If etcd is compacted or restored between two pages, the error is that of etcd's client.
func (s *Session) ListPages(ctx context.Context, p Pages, each func([]*mvccpb.KeyValue) error) (int64, error) {
	for {
		page, err := s.Txn.Get(ctx, p.From, clientv3.WithRange(p.To), clientv3.WithRev(p.Revision),
			clientv3.WithLimit(p.Size))
		if err != nil {
			return 0, err
		}

		p.Revision = cmp.Or(p.Revision, page.Header.Revision)
		if err := each(page.Kvs); err != nil || !page.More {
			return p.Revision, err
		}

		p.From = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}
