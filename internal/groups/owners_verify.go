package groups

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/retry"
)

// A watch can stall without an error, for example after etcd was restored to a lower revision. Members detect that with
// their lease renewals, but Owners has no lease. So it compares single keys with etcd: the planner's record, which
// changes with each plan, and records that callers suspect to be stale. Reading all ownerships instead would overload
// etcd when a member dies and every directory is waiting.
//
// Progress notifications would not do either, because etcd's gRPC proxy does not respond to requests for them.
const (
	// verifyInterval is the minimum time between two reads, and how long the watch may take to deliver a change that a
	// read has found.
	verifyInterval = time.Second

	// verifyIntervalAtRest is the time between two reads while no record is suspected.
	verifyIntervalAtRest = 5 * time.Second

	// maxSuspects limits the keys of one read, because partition IDs may come from a program's clients.
	maxSuspects = 100
)

var errSilent = errors.New("etcd has changes that the watch has not delivered")

// suspects are the keys to read next.
type suspects struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (s *suspects) add(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.keys == nil {
		s.keys = make(map[string]bool)
	}

	if len(s.keys) < maxSuspects {
		s.keys[key] = true
	}
}

func (s *suspects) take() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer clear(s.keys)

	return slices.Collect(maps.Keys(s.keys))
}

// Suspect schedules a comparison of a partition's ownership with etcd, within a second. It does not block.
func (o *Owners) Suspect(partition string) {
	o.suspects.add(o.ownershipPrefix + url.PathEscape(partition))
}

// SuspectList is [Owners.Suspect] for the list of partitions.
func (o *Owners) SuspectList() { o.suspects.add(o.listKey) }

// verify relists the records if one of them differs from etcd, and the watch does not deliver the change.
func (o *Owners) verify() {
	ctx := o.store.Session.Context()
	var outdated map[string]int64
	readAt := time.Now()
	for retry.Sleep(ctx, verifyInterval) == nil {
		// The previous read found these keys outdated, and the watch has had a whole interval to deliver them.
		if o.hasAny(outdated) {
			o.store.Session.Resync(errSilent)
			outdated = nil
			continue
		}

		outdated = nil
		if keys := o.suspects.take(); len(keys) > 0 || time.Since(readAt) >= verifyIntervalAtRest {
			outdated = o.findOutdated(ctx, append(keys, o.plannerKey))
			readAt = time.Now()
		}
	}
}

// findOutdated returns the local revisions of the keys whose revision in etcd differs.
func (o *Owners) findOutdated(ctx context.Context, keys []string) map[string]int64 {
	local := make(map[string]int64, len(keys))
	reads := make([]txn.Cond, len(keys))

	// Note the local revisions before the read. If we did so afterwards, the watch might have delivered a change that is
	// newer than the response. The copy would differ from the response, stay as it is, and look stalled.
	o.mu.RLock()
	for i, key := range keys {
		local[key] = o.revisions[key]
		reads[i].Then = []clientv3.Op{clientv3.OpGet(key, clientv3.WithKeysOnly())}
	}

	o.mu.RUnlock()

	results := o.store.Session.Txn.CommitAll(ctx, reads)
	for i, key := range keys {
		if results[i].Err != nil || results[i].Record(0).GetModRevision() == local[key] {
			delete(local, key)
		}
	}

	return local
}

// hasAny reports whether one of the keys still has the given revision in the copy.
func (o *Owners) hasAny(revisions map[string]int64) bool {
	o.mu.RLock()
	defer o.mu.RUnlock()

	for key, revision := range revisions {
		if o.revisions[key] == revision {
			return true
		}
	}

	return false
}
