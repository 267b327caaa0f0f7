package groups

import (
	"context"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/record"
)

// The address is in each ownership, and not in the member's record. A member with a grace deletes that record before it
// drains, and its successor may put another address under the same owner ID.

// Owner is the owner of a partition. The zero value means that there is none.
type Owner struct {
	ID, Address string
	Revision    int64 // of the claim
}

// Owners is a local copy of a group's ownerships and its list of partitions. Unlike a mirror it has no snapshots, so
// the cost of a change of owner does not depend on the size of the group. It is safe for concurrent use.
type Owners struct {
	store                                *Store
	ownershipPrefix, listKey, plannerKey string

	// sets has the records of the list. Only the watch's goroutine accesses it.
	group tenure.Group
	sets  *pagedSets

	mu        sync.RWMutex
	owners    map[string]Owner // by partition
	listed    []string         // in byte order; nil if the list is missing or corrupt
	revisions map[string]int64 // the ModRevision of each key in the watched range
	changed   chan struct{}    // closed and replaced with each change
	err       error

	suspects suspects
}

// WatchOwners returns a copy of a group's owners, which is updated until the store is closed. It returns once it has
// read them; ctx bounds only this first read. After an error, close the store.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) WatchOwners(ctx context.Context, group tenure.Group) (*Owners, error) {
	o := &Owners{
		store:           s,
		ownershipPrefix: s.Session.Keys.Key(group, record.KindOwnership, ""),
		listKey:         s.Session.Keys.Control(group, controlPartitions),
		plannerKey:      s.Session.Keys.Key(group, record.KindPlanner, plannerName),
		group:           group,
		changed:         make(chan struct{}),
	}

	// The first change is the listing, or the error that has prevented it.
	first := o.changed
	if !s.Session.Go(o.follow) {
		return nil, tenure.ErrClosed
	}

	select {
	case <-first:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	if err := o.Lookup("").Err; err != nil {
		return nil, err
	}

	s.Session.Go(o.verify)
	return o, nil
}

func (o *Owners) follow() {
	ctx := o.store.Session.Context()

	// Kinds are sorted, so this range covers the ownerships, but not the checkpoints.
	err := o.store.Session.Follow(ctx, session.Feed{
		From: o.listKey, To: o.plannerKey + "\x00",
		Reset: o.reset, Apply: o.apply,
	})

	if ctx.Err() != nil {
		err = tenure.ErrClosed
	}

	var wasListed bool
	o.change(func() {
		wasListed = o.owners != nil
		o.owners = nil
		o.err = err
	})

	// Before the first listing, WatchOwners returns the error instead.
	if wasListed && ctx.Err() == nil {
		o.store.Session.Log.Error("directory stopped", zap.Error(err))
	}
}

func (o *Owners) reset(kvs []*mvccpb.KeyValue, _ int64) {
	o.sets = newPagedSets(o.store.Session.Keys, o.group)
	for _, kv := range kvs {
		o.sets.put(string(kv.Key), kv)
	}

	list, _ := decodeList(&o.sets.list)

	o.change(func() {
		o.owners = make(map[string]Owner, len(kvs))
		o.listed = list.ids
		o.revisions = make(map[string]int64, len(kvs))
		for _, kv := range kvs {
			o.put(string(kv.Key), kv)
		}
	})
}

func (o *Owners) apply(events []*clientv3.Event, _ int64) {
	var changesList bool
	for _, e := range events {
		if _, isPaged := o.sets.put(string(e.Kv.Key), recordAfter(e)); isPaged {
			changesList = true
		}
	}

	// Merging the pages of a long list takes milliseconds, for which lookups must not wait.
	var list storedList
	if changesList {
		list, _ = decodeList(&o.sets.list)
	}

	o.change(func() {
		if changesList {
			o.listed = list.ids
		}

		for _, e := range events {
			o.put(string(e.Kv.Key), recordAfter(e))
		}
	})
}

// recordAfter returns the record that an event has put, or nil for a deletion.
func recordAfter(e *clientv3.Event) *mvccpb.KeyValue {
	if e.Type == clientv3.EventTypeDelete {
		return nil
	}

	return e.Kv
}

func (o *Owners) change(apply func()) {
	o.mu.Lock()
	defer o.mu.Unlock()

	apply()
	close(o.changed)
	o.changed = make(chan struct{})
}

// put puts a record, or deletes it if kv is nil. The caller must hold the mutex.
func (o *Owners) put(key string, kv *mvccpb.KeyValue) {
	if kv == nil {
		delete(o.revisions, key)
	} else {
		o.revisions[key] = kv.ModRevision
	}

	segment, isOwnership := strings.CutPrefix(key, o.ownershipPrefix)
	if !isOwnership {
		return
	}

	partition, err := record.UnescapeSegment(segment)
	if err != nil {
		return
	}

	delete(o.owners, partition)
	if kv == nil {
		return
	}

	// A corrupt ownership counts as unowned.
	if found, _ := record.ReadOwnership(tenure.Group{}, partition, kv); found.OwnerID != "" {
		o.owners[partition] = Owner{ID: found.OwnerID, Address: found.Address, Revision: kv.ModRevision}
	}
}

// Lookup is the result of [Owners.Lookup].
type Lookup struct {
	Owner Owner

	// These are set only if there is no owner.
	HasList, Listed bool

	Changed <-chan struct{} // closed with the next change of the group
	Err     error           // why the copy is no longer updated; it then has no owners
}

// Lookup returns the owner of a partition from the local copy. It sends no request.
func (o *Owners) Lookup(partition string) Lookup {
	o.mu.RLock()
	defer o.mu.RUnlock()

	l := Lookup{Owner: o.owners[partition], Changed: o.changed, Err: o.err}
	if l.Owner.ID == "" {
		l.HasList = o.listed != nil
		_, l.Listed = slices.BinarySearch(o.listed, partition)
	}

	return l
}
