package groups

import (
	"iter"
	"maps"
)

// Table holds one record for each partition, by its ID. The zero value is empty.
//
// A plain map would be simpler, but each snapshot would then have its own copy of every record: 50 MB in a group of
// 100,000 partitions. A table and its clones share the records, which are never modified.
type Table[R any] struct {
	records map[string]*R
	filter  func(R) R // may be nil
}

// TableOf returns a table with the records of a map.
func TableOf[R any](records map[string]R) (t Table[R]) {
	for id, r := range records {
		t.Put(id, r)
	}

	return t
}

// Len returns the number of records.
func (t Table[R]) Len() int { return len(t.records) }

// Has reports whether a partition has a record.
func (t Table[R]) Has(id string) bool { return t.records[id] != nil }

// Get returns the record of a partition, or the zero value.
func (t Table[R]) Get(id string) R {
	r, _ := t.Lookup(id)
	return r
}

// Lookup returns the record of a partition, if it has one.
func (t Table[R]) Lookup(id string) (r R, found bool) {
	if stored := t.records[id]; stored != nil {
		return t.read(stored), true
	}

	return r, false
}

func (t Table[R]) read(stored *R) R {
	if t.filter != nil {
		return t.filter(*stored)
	}

	return *stored
}

// IDs yields the partitions that have a record, in any order.
func (t Table[R]) IDs() iter.Seq[string] { return maps.Keys(t.records) }

// All yields the partitions and their records, in any order.
func (t Table[R]) All() iter.Seq2[string, R] {
	return func(yield func(string, R) bool) {
		for id, stored := range t.records {
			if !yield(id, t.read(stored)) {
				return
			}
		}
	}
}

// Map returns a copy of the records.
func (t Table[R]) Map() map[string]R { return maps.Collect(t.All()) }

// ChangedSince yields the partitions whose records were put or deleted since the table was a clone of another.
func (t Table[R]) ChangedSince(earlier Table[R]) iter.Seq[string] {
	return func(yield func(string) bool) {
		kept := 0
		for id, stored := range t.records {
			was := earlier.records[id]
			if was != nil {
				kept++
			}

			if was != stored && !yield(id) {
				return
			}
		}

		if kept == len(earlier.records) {
			return
		}

		for id := range earlier.records {
			if !t.Has(id) && !yield(id) {
				return
			}
		}
	}
}

// Through returns a table that shares these records, and passes each through filter whenever it is read.
func (t Table[R]) Through(filter func(R) R) Table[R] {
	return Table[R]{records: t.records, filter: func(r R) R { return filter(t.read(&r)) }}
}

// Clone returns a table that can be changed without affecting this one.
func (t Table[R]) Clone() Table[R] { return Table[R]{records: maps.Clone(t.records), filter: t.filter} }

// Put adds or replaces the record of a partition.
func (t *Table[R]) Put(id string, r R) {
	if t.records == nil {
		t.records = make(map[string]*R)
	}

	t.records[id] = &r
}

// Delete deletes the record of a partition, if it has one.
func (t *Table[R]) Delete(id string) { delete(t.records, id) }
