package groups

import (
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// records is the local copy of a group's records that a [Mirror] keeps up to date.
type records struct {
	keys  record.Keys
	group tenure.Group

	revision int64
	past     pastTracker
	all      map[string]*mvccpb.KeyValue
	gone     departures
	view     *Snapshot // the cached snapshot; nil if the records have changed since
}

func newRecords(keys record.Keys, group tenure.Group) *records {
	return &records{
		keys:  keys,
		group: group,
		all:   make(map[string]*mvccpb.KeyValue),
		gone:  departures{records: make(map[string]MemberRecord)},
	}
}

// advance sets the revision of the records. Call it even if none of them has changed.
func (r *records) advance(revision int64) {
	r.revision = revision
	r.past.add(revision, time.Now())
}

// apply puts a record, or deletes it if kv is nil.
func (r *records) apply(key string, kv *mvccpb.KeyValue) {
	r.view = nil
	if kv != nil {
		r.all[key] = kv
		return
	}

	_, kind, name, _ := r.keys.Parse(key)
	if m, err := decodeMember(r.all[key].GetValue()); kind == record.KindMember && err == nil {
		r.gone.add(name, m)
	}

	delete(r.all, key)
}

// snapshot returns an immutable snapshot of the records.
func (r *records) snapshot() *Snapshot {
	if r.view == nil {
		r.view = newSnapshot(r.group, r.revision)
		r.view.Past = r.past.Past
		r.view.Gone = maps.Clone(r.gone.records)
		r.view.Foreign = r.areForeign()
		for _, kv := range r.all {
			r.view.set(r.keys, kv)
		}
	}

	// Only the revision has advanced. Callers may hold the cached snapshot, so change a copy, which shares its maps.
	if r.view.Revision != r.revision {
		later := *r.view
		later.Revision = r.revision
		later.Past = r.past.Past
		later.changed = nil
		r.view = &later
	}

	return r.view
}

// maxDepartures limits [Snapshot].Gone. Default owner IDs are new with each process, so a long-lived reader would
// otherwise keep a record for every restart in the fleet.
const maxDepartures = 1024

// departures maintains [Snapshot].Gone.
type departures struct {
	records map[string]MemberRecord
	order   []string // owner IDs, the latest departure last
}

// add notes that a member has left, and forgets the earliest departure if there are too many.
func (d *departures) add(ownerID string, m MemberRecord) {
	d.records[ownerID] = m
	d.order = append(slices.DeleteFunc(d.order, func(id string) bool { return id == ownerID }), ownerID)

	if len(d.order) > maxDepartures {
		delete(d.records, d.order[0])
		d.order = d.order[1:]
	}
}
