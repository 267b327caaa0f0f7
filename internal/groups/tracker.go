package groups

import (
	"hash/maphash"
	"maps"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// Tracker turns the changes of a group's keys into immutable snapshots. It decodes each version of a record once, and
// does not keep its text. Successive snapshots share the records that have not changed.
//
// A Tracker is not safe for concurrent use.
type Tracker struct {
	keys    record.Keys
	current Snapshot
	gone    Departures

	// These mean that a snapshot has the maps of current, so they must be cloned before the next change.
	isShared, areControlsShared bool

	versions map[string]*version // by key
	seed     maphash.Seed
	listing  uint32 // the number of the latest listing
	records  int    // the versions with isRecord

	sets      *pagedSets
	staleSets map[string]bool // the keys of the heads of sets that have changed since they were decoded
}

// version is what a [Tracker] remembers of a key, to recognize it in a listing and to undo its effects.
type version struct {
	digest   uint64
	writes   int64  // its share of [Writes].Count; 0 unless it is a valid checkpoint
	bytes    int32  // likewise
	listing  uint32 // the latest one that had it, or that preceded its event
	isRecord bool   // see [IsRecord]
}

// NewTracker returns a tracker of a group without keys.
func NewTracker(keys record.Keys, group tenure.Group) *Tracker {
	t := &Tracker{
		keys:      keys,
		current:   *NewSnapshot(group, 0),
		versions:  make(map[string]*version),
		seed:      maphash.MakeSeed(),
		sets:      newPagedSets(keys, group),
		staleSets: make(map[string]bool),
	}
	t.gone.Records = t.current.Gone

	return t
}

// IsEmpty reports whether the group has no keys at all.
func (t *Tracker) IsEmpty() bool { return len(t.versions) == 0 }

// BeginListing starts a listing of all keys, which the caller passes to [Tracker.Put]. Until [Tracker.EndListing], the
// records are not of one revision, and the caller must take no snapshot. It may begin another listing instead.
func (t *Tracker) BeginListing() { t.listing++ }

// EndListing deletes the records that the listing has lacked.
func (t *Tracker) EndListing() {
	for key, v := range t.versions {
		if v.listing != t.listing {
			t.Delete(key)
		}
	}

	// The last record of a member that has left in the meantime may be another than the one that we have seen.
	if len(t.gone.Records) > 0 {
		t.current.Gone = make(map[string]MemberRecord)
		t.gone = Departures{Records: t.current.Gone}
	}
}

// Put adds or replaces a record.
func (t *Tracker) Put(kv *mvccpb.KeyValue) {
	digest := t.digestOf(kv)

	// The snapshot's partition IDs are parts of the keys of versions. Assigning to the map would replace a key by a copy.
	known := t.versions[string(kv.Key)]
	if known != nil && known.digest == digest {
		known.listing = t.listing
		return
	}

	if known != nil {
		t.uncount(known)
	}

	key := string(kv.Key)
	next := &version{digest: digest, listing: t.listing}
	t.versions[key] = next

	if head, isPaged := t.sets.put(key, kv); isPaged {
		t.staleSets[head] = true
		next.isRecord = t.sets.isRecord(t.keys, kv, head)
	} else {
		t.set(key, kv, next, known != nil)
	}

	if next.isRecord {
		t.records++
	}
}

// set is the part of Put for a record that is not part of a paged set.
func (t *Tracker) set(key string, kv *mvccpb.KeyValue, next *version, replaces bool) {
	_, kind, name, err := t.keys.Parse(key)
	t.unshare(kind)

	// The new version may be corrupt or have lost its lease, and then counts as missing.
	if replaces {
		t.current.remove(key, kind, name)
	}

	t.current.setParsed(t.keys, kv, parsedKey{key: key, kind: kind, name: name, err: err})

	// IsRecord would decode the two most frequent kinds again.
	if kind == record.KindOwnership || kind == record.KindCheckpoint {
		next.isRecord = t.current.Corrupt[key] == nil
	} else {
		next.isRecord = IsRecord(t.keys, kv)
	}

	if next.isRecord && kind == record.KindCheckpoint {
		next.writes = kv.Version
		next.bytes = int32(len(kv.Key) + len(kv.Value)) //nolint:gosec // etcd limits a request to less than 2 GiB.
	}
}

// Delete deletes a record, if it exists.
func (t *Tracker) Delete(key string) {
	known := t.versions[key]
	if known == nil {
		return
	}

	t.uncount(known)
	delete(t.versions, key)

	if head, isPaged := t.sets.put(key, nil); isPaged {
		t.staleSets[head] = true
		return
	}

	_, kind, name, _ := t.keys.Parse(key)
	t.unshare(kind)

	if m, isPresent := t.current.Members[name]; isPresent && kind == record.KindMember {
		t.gone.Add(name, m)
	}

	t.current.remove(key, kind, name)
}

// uncount takes a version out of the totals.
func (t *Tracker) uncount(v *version) {
	if v.isRecord {
		t.records--
	}

	if v.bytes > 0 {
		t.current.Writes.Count -= v.writes
		t.current.Writes.Keys--
		t.current.Writes.Bytes -= int64(v.bytes)
	}
}

// digestOf identifies a version of a record. Its revision would not do, because a restored etcd can use that again.
func (t *Tracker) digestOf(kv *mvccpb.KeyValue) uint64 {
	return maphash.Bytes(t.seed, kv.Value) ^
		maphash.Comparable(t.seed, [...]int64{kv.ModRevision, kv.CreateRevision, kv.Version, kv.Lease})
}

// unshare prepares for a change of a record of some kind.
func (t *Tracker) unshare(kind record.Kind) {
	s := &t.current

	// A job has a control for each finished part, and most changes are checkpoints.
	if kind == record.KindControl && t.areControlsShared {
		t.areControlsShared = false
		s.Controls = s.Controls.clone()
	}

	if !t.isShared {
		return
	}

	t.isShared = false
	s.Ownerships = s.Ownerships.Clone()
	s.Checkpoints = s.Checkpoints.Clone()
	s.Written = maps.Clone(s.Written)
	s.Failures = maps.Clone(s.Failures)
	s.Assignments = maps.Clone(s.Assignments)
	s.LagReports = maps.Clone(s.LagReports)
	s.Members = maps.Clone(s.Members)
	s.Graces = maps.Clone(s.Graces)
	s.GraceCommands = maps.Clone(s.GraceCommands)
	s.Holdovers = maps.Clone(s.Holdovers)
	s.Processors = maps.Clone(s.Processors)
	s.Corrupt = maps.Clone(s.Corrupt)
	s.Unleased = maps.Clone(s.Unleased)
	s.Gone = maps.Clone(s.Gone)
	t.gone.Records = s.Gone
}

// Snapshot returns the records, which must be those of one revision. The caller sets Revision and Past.
func (t *Tracker) Snapshot() *Snapshot {
	for head := range t.staleSets {
		t.unshare("")
		t.current.setPaged(t.sets, head)
	}

	clear(t.staleSets)

	t.isShared = true
	t.areControlsShared = true

	s := new(t.current)
	s.Foreign = t.records == 0 && !t.IsEmpty()
	s.refuseLaterFormat()

	return s
}
