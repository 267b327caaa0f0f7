package lease

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/leaserpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// version identifies one revision of a record.
type version struct {
	key         string
	modRevision int64
}

// isIn reports whether a read of the key found the record unchanged.
func (v version) isIn(found []*mvccpb.KeyValue) bool {
	return len(found) > 0 && found[0].ModRevision == v.modRevision
}

// followed is the record whose change a candidate waits for: the one ahead in the queue, or its own as the holder.
type followed struct {
	record  version
	changed func() // ends the wait
}

// awaitChange waits until a record has changed after revision since, and returns false if ctx is canceled first. If
// since is 0, it starts with a read. The change is detected by a watch, or by a lease renewal, see [candidate.Reads].
func (c *candidate) awaitChange(ctx context.Context, v version, since int64) bool {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	changed := func() { cancel(errRecordLost) }
	c.followed.Store(&followed{record: v, changed: changed})
	defer c.followed.Store(nil)

	pause := retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff/2)

	for ctx.Err() == nil {
		unchanged := true
		if since == 0 {
			since, unchanged = c.check(ctx, v)
		}

		// If the read has failed, there is no revision to watch from.
		if unchanged && since > 0 {
			unchanged = !c.watch(ctx, v.key, since)
		}

		if !unchanged {
			changed()
		}

		// If the watch has timed out or failed, its revision may be compacted. So the next one starts with a read.
		since = 0
		_ = pause.Wait(ctx) // The loop checks ctx.
	}

	return errors.Is(context.Cause(ctx), errRecordLost)
}

// watch reports whether a key changed after a revision, before the watch ended.
func (c *candidate) watch(ctx context.Context, key string, since int64) bool {
	ctx, cancel := context.WithTimeout(ctx, etcdrpc.MaxWatchDuration)
	defer cancel()

	for response := range etcdrpc.Watch(ctx, c.client, key, clientv3.WithRev(since+1)) {
		if len(response.Events) > 0 {
			return true
		}
	}

	return false
}

// check reads a record once. If that fails, the revision is 0, and the record counts as unchanged.
func (c *candidate) check(ctx context.Context, v version) (revision int64, unchanged bool) {
	ctx, cancel := context.WithTimeout(etcdrpc.RequireLeader(ctx), leaserpc.MinAttemptTimeout)
	defer cancel()

	found, err := c.keys.Get(ctx, v.key)
	if err != nil {
		return 0, true
	}

	return found.Header.Revision, v.isIn(found.Kvs)
}

// Reads implements [Dependent]. It has each renewal read the followed record. Otherwise, if the watch stalled or lost
// an event, a waiter would miss its turn, and a holder would not notice that its record is gone.
func (c *candidate) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	awaited := c.followed.Load()
	if awaited == nil {
		return []clientv3.Op{clientv3.OpGet(c.key + "/")}, func(*clientv3.TxnResponse) {}
	}

	return []clientv3.Op{clientv3.OpGet(awaited.record.key)}, func(response *clientv3.TxnResponse) {
		if !awaited.record.isIn(response.Responses[0].GetResponseRange().Kvs) {
			awaited.changed()
		}
	}
}
