package groups

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is how records get into a snapshot, and out of it.

// Add adds records, which must all be of one revision. A corrupt record is added only to Corrupt, except that a corrupt
// ownership also appears as unowned. The head of a paged set is corrupt unless its pages are among the records.
func (s *Snapshot) Add(keys record.Keys, kvs []*mvccpb.KeyValue) {
	sets := newPagedSets(keys, s.Group)
	heads := make(map[string]bool)

	for _, kv := range kvs {
		if head, isPaged := sets.put(string(kv.Key), kv); isPaged {
			heads[head] = true
		} else {
			s.set(keys, kv)
		}
	}

	for head := range heads {
		s.setPaged(sets, head)
	}

	s.refuseLaterFormat()
}

// refuseLaterFormat empties the snapshot if one of its records has a later format.
func (s *Snapshot) refuseLaterFormat() {
	if later := s.FindLaterFormat(); later != nil {
		*s = *NewSnapshot(s.Group, s.Revision)
		s.LaterFormat = later
	}
}

// FindLaterFormat returns the error of the first record in key order that has a later format, or nil.
func (s *Snapshot) FindLaterFormat() error {
	for _, key := range slices.Sorted(maps.Keys(s.Corrupt)) {
		if errors.Is(s.Corrupt[key], tenure.ErrLaterFormat) {
			return s.Corrupt[key]
		}
	}

	return nil
}

// setPaged replaces the set whose head has this key with that among the sets.
func (s *Snapshot) setPaged(sets *pagedSets, head string) {
	switch head {
	case sets.listKey:
		s.setList(sets)
	case sets.abandonedKey:
		s.setAbandoned(sets)
	default:
		// The sets have validated the key.
		owner, _ := record.UnescapeSegment(strings.TrimPrefix(head, sets.assignmentPrefix))
		s.setAssignment(sets, head, owner)
	}
}

// setAssignment is setPaged for the assignment of a member.
func (s *Snapshot) setAssignment(sets *pagedSets, head, owner string) {
	delete(s.Assignments, owner)
	delete(s.Corrupt, head)

	records := sets.assignments[owner]

	// Default owner IDs are new with each process, so a long-lived reader would keep an entry for each.
	if records.IsEmpty() {
		delete(sets.assignments, owner)
	}

	if records.Head == nil {
		return
	}

	a, _, err := decodeAssignment(records)
	if err := put(s.Assignments, owner, a, err); err != nil {
		s.Corrupt[head] = record.Corrupt(records.Head, err)
	}
}

// setList replaces the list with that among the sets, and returns it.
func (s *Snapshot) setList(sets *pagedSets) storedList {
	list, err := decodeList(&sets.list)
	s.Controls.Partitions = list.ids
	s.ListWritten = sets.list.Head.GetModRevision()

	delete(s.Corrupt, sets.listKey)
	if err != nil {
		s.Corrupt[sets.listKey] = record.Corrupt(sets.list.Head, err)
	}

	return list
}

// setAbandoned is setList for the record of abandoned partitions.
func (s *Snapshot) setAbandoned(sets *pagedSets) storedAbandoned {
	stored, err := decodeAbandoned(&sets.abandoned)
	s.Controls.Abandoned = stored.abandoned

	delete(s.Corrupt, sets.abandonedKey)
	if err != nil {
		s.Corrupt[sets.abandonedKey] = record.Corrupt(sets.abandoned.Head, err)
	}

	return stored
}

// parsedKey is a key with the results of [record.Keys.Parse].
type parsedKey struct {
	key  string
	kind record.Kind
	name string
	err  error
}

// set adds a record that is not part of a paged set.
func (s *Snapshot) set(keys record.Keys, kv *mvccpb.KeyValue) {
	key := string(kv.Key)
	_, kind, name, err := keys.Parse(key)
	s.setParsed(keys, kv, parsedKey{key: key, kind: kind, name: name, err: err})
}

// setParsed is set for a caller that has parsed the key.
func (s *Snapshot) setParsed(keys record.Keys, kv *mvccpb.KeyValue, parsed parsedKey) {
	key, kind, name, err := parsed.key, parsed.kind, parsed.name, parsed.err
	if errors.Is(err, record.ErrUnknownKind) {
		// A later version has written it.
		return
	}

	lost := hasLostLease(kind, name, kv)
	isUnleasedOwnership := kind == record.KindOwnership && kv.Lease == 0
	if (lost || isUnleasedOwnership) && IsRecord(keys, kv) {
		s.Unleased[key] = true
	}

	if lost {
		return
	}

	switch kind {
	case record.KindOwnership:
		var o tenure.Ownership
		o, err = record.ReadOwnership(s.Group, name, kv)
		s.Ownerships.Put(name, o)
	case record.KindCheckpoint:
		var c tenure.Checkpoint
		if c, err = record.ReadCheckpoint(s.Group, name, kv); err == nil {
			s.Checkpoints.Put(name, c)
			s.Written[name] = kv.ModRevision
			s.Writes.add(kv)
		}
	case record.KindFailure:
		failure, decodeErr := decodeFailure(kv.Value)
		failure.PartitionID = name
		err = put(s.Failures, name, failure, decodeErr)
	case record.KindLag:
		c, decodeErr := decodeLagReport(kv.Value)
		err = put(s.LagReports, name, c, decodeErr)
	case record.KindMember:
		m, decodeErr := DecodeMember(kv.Value)
		if decodeErr == nil && m.OwnerID != name {
			decodeErr = &tenure.RecordError{Field: "owner_id", Value: m.OwnerID, Err: errors.New("not the one in the key")}
		}

		err = put(s.Members, name, m, decodeErr)
	case record.KindControl:
		err = s.Controls.set(name, kv.Value)
	case record.KindGrace:
		// The key alone reserves the partitions, even if its value is corrupt.
		grace, _ := record.Decode[graceValue](kv.Value)
		s.Graces[name] = true
		s.GraceCommands[name] = grace.Command
	case record.KindHoldover:
		// The key alone counts, even if its value is corrupt.
		holdover, _ := record.Decode[record.Holdover](kv.Value)
		s.Holdovers[name] = holdover.OwnerID
	case record.KindPlanner:
		s.Planner, err = record.DecodeWith[PlannerRecord]("owner_id", kv.Value)
	case record.KindAssignment:
		// See setPaged.
	case record.KindProcessor:
		p, decodeErr := record.Decode[record.Processor](kv.Value)
		err = put(s.Processors, name, p, decodeErr)
	}

	if err != nil {
		s.Corrupt[key] = record.Corrupt(kv, err)
	}
}

// remove undoes set, except in Writes.
func (s *Snapshot) remove(key string, kind record.Kind, name string) {
	delete(s.Corrupt, key)
	delete(s.Unleased, key)

	switch kind {
	case record.KindOwnership:
		s.Ownerships.Delete(name)
	case record.KindCheckpoint:
		s.Checkpoints.Delete(name)
		delete(s.Written, name)
	case record.KindFailure:
		delete(s.Failures, name)
	case record.KindLag:
		delete(s.LagReports, name)
	case record.KindMember:
		delete(s.Members, name)
	case record.KindControl:
		control, names := record.SplitControl(name)
		s.Controls.remove(ControlKind(control), names)
	case record.KindGrace:
		delete(s.Graces, name)
		delete(s.GraceCommands, name)
	case record.KindHoldover:
		delete(s.Holdovers, name)
	case record.KindPlanner:
		s.Planner = PlannerRecord{}
	case record.KindAssignment:
		// See setPaged.
	case record.KindProcessor:
		delete(s.Processors, name)
	}
}

// put adds a decoded record to the map for its kind, unless it is corrupt.
func put[T any](all map[string]T, name string, decoded T, err error) error {
	if err == nil {
		all[name] = decoded
	}

	return err
}
