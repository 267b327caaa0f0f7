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

	// Fresh reads each page at the current revision instead. A compaction then cannot end the listing.
	Fresh bool
}

// ListPages passes the records in a range to each, one page at a time, and returns their revision. Any page may be
// short or empty. It stops at the first error of each. If etcd is compacted or restored between two pages, the error is
// that of etcd's client.
func (s *Session) ListPages(ctx context.Context, p Pages, each func([]*mvccpb.KeyValue) error) (int64, error) {
	for c := (cursor{from: p.From, to: p.To, size: p.Size}); ; {
		page, err := s.Txn.Get(ctx, c.from, clientv3.WithRange(c.end()), clientv3.WithRev(p.Revision),
			clientv3.WithLimit(p.Size))
		if err != nil {
			return 0, err
		}

		if !p.Fresh {
			p.Revision = cmp.Or(p.Revision, page.Header.Revision)
		}

		if err := each(page.Kvs); err != nil || !c.advance(page) {
			return p.Revision, err
		}
	}
}

// cursor selects the range of each request of a listing.
//
// etcd counts all keys in the range of a request, whatever its limit, and blocks writes meanwhile. If each request went
// up to the end, a million keys would take 40 s, and each page would stall the fleet. So a long listing asks only for
// the keys that begin like the next one.
type cursor struct {
	from, to string
	size     int64
	depth    int // the number of bytes that the keys of a request share with from; 0 for all that are left
}

// maxPagesPerRange is the number of pages beyond which a range is narrowed.
const maxPagesPerRange = 30

// end returns the end of the next request's range.
func (c *cursor) end() string {
	// For a prefix that has no end, such as the empty one, etcd's client returns the lowest key.
	end := clientv3.GetPrefixRangeEnd(c.from[:min(c.depth, len(c.from))])
	if end <= c.from {
		return c.to
	}

	return min(end, c.to)
}

// advance moves past a page. It returns false if that was the last.
func (c *cursor) advance(page *clientv3.GetResponse) bool {
	if !page.More {
		c.from = c.end()

		// The next keys may be far away, as "a" is from "9".
		if page.Count < c.size/10+1 {
			c.depth = max(0, c.depth-1)
		}

		return c.from != c.to
	}

	first, last := page.Kvs[0].Key, page.Kvs[len(page.Kvs)-1].Key
	c.from = string(last) + "\x00"

	if page.Count/maxPagesPerRange > c.size {
		shared := 0
		for shared < min(len(first), len(last)) && first[shared] == last[shared] {
			shared++
		}

		c.depth = max(c.depth+1, shared)
	}

	return true
}
