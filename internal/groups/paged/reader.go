package paged

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/session"
)

// Reader keeps a copy of one set's records. A read transfers only those that have changed since the previous one. Only
// one goroutine may use it at a time.
type Reader struct {
	// Records are the set's records as of the latest read.
	Records Records

	session *session.Session
	key     string // of the head

	revision int64           // of the latest read, or 0 if the next one must get all records
	keys     map[string]bool // all keys below the head's, even those that are not pages
	current  context.Context // canceled if that revision has lost its meaning
}

// NewReader returns a reader for the set whose head has the given key. It has not read anything yet.
func NewReader(s *session.Session, key string) *Reader { return &Reader{session: s, key: key} }

// Read updates the records with a linearizable read, so that all are of one revision. It reports whether they may have
// changed. After an error, they are as before.
//
// Errors: ctx's error; [tenure.ErrPermissionDenied].
func (r *Reader) Read(ctx context.Context) (changed bool, err error) {
	previous := r.current
	r.current = r.session.UntilResync()

	// In another cluster, records can differ from the copy although their revisions are old.
	if previous != nil && previous.Err() != nil {
		r.revision = 0
	}

	for {
		newer := clientv3.WithMinModRev(r.revision + 1)

		response, err := r.session.Txn.Commit(ctx, nil, []clientv3.Op{
			clientv3.OpGet(r.key, newer),
			clientv3.OpGet(r.key+"/", clientv3.WithPrefix(), clientv3.WithLimit(MaxPages), newer),

			// After a restore, records can differ too, and the session may not have noticed. This read then fails, because
			// a restore marks all earlier revisions as compacted, or has not reached ours.
			clientv3.OpGet(r.key, clientv3.WithRev(r.revision), clientv3.WithCountOnly()),
		}, nil)

		isListing := r.revision == 0
		mayBeRestored := errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev)
		if mayBeRestored && !isListing {
			r.revision = 0
			continue
		}

		if err != nil {
			return false, err
		}

		head := (*clientv3.GetResponse)(response.Responses[0].GetResponseRange())
		pages := (*clientv3.GetResponse)(response.Responses[1].GetResponseRange())

		if !isListing && !r.explains(head, pages) {
			r.revision = 0
			continue
		}

		if isListing {
			r.Records = Records{}
			r.keys = make(map[string]bool)
		}

		r.apply(head, pages)
		r.revision = response.Revision

		return isListing || len(head.Kvs)+len(pages.Kvs) > 0, nil
	}
}

// explains reports whether the records that were put since the previous read are all that has changed. The responses
// omit deletions, but count all records in their ranges.
func (r *Reader) explains(head, pages *clientv3.GetResponse) bool {
	count := int64(len(r.keys))
	for _, kv := range pages.Kvs {
		if !r.keys[string(kv.Key)] {
			count++
		}
	}

	hasLostHead := r.Records.Head != nil && head.Count == 0

	return count == pages.Count && !hasLostHead
}

func (r *Reader) apply(head, pages *clientv3.GetResponse) {
	if len(head.Kvs) > 0 {
		r.Records.Head = head.Kvs[0]
	}

	for _, kv := range pages.Kvs {
		r.keys[string(kv.Key)] = true
		if of, n, isPage := SplitKey(string(kv.Key)); isPage && of == r.key {
			r.Records.PutPage(n, kv)
		}
	}
}
