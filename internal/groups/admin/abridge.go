package admin

import (
	"cmp"
	"net/url"
	"path"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	// maxParts is the size of the largest job of which [WatchGroups] reports every part.
	maxParts = 10_000

	// Of a larger job, it reports this many failed parts, and maxIdleParts each of those that are done, paused or waiting.
	maxFailedParts = 7_000
	maxIdleParts   = 1_000
)

// abridgedSnapshot is [records.snapshot], but without most parts of a large job that no member is working on. It counts
// those instead. A monitor that kept all 100,000 parts would need four times the memory that the chart gives it.
//
// Streams are never abridged, because each of their partitions has a lag that an alert may need.
func (r *records) abridgedSnapshot() *groups.Snapshot {
	if !r.isLargeJob() {
		return r.snapshot()
	}

	// Decoded checkpoints take most of the memory. For now, we keep only their revisions, and the errors of corrupt ones.
	s := r.newSnapshot()
	s.Add(r.keys, func(add func(*mvccpb.KeyValue) bool) {
		for _, kv := range r.all {
			if !add(kv) {
				return
			}

			clear(s.Checkpoints)
		}
	})

	omitParts(s)

	for key, kv := range r.all {
		// Written has only the remaining checkpoints that can be decoded.
		if _, kind, id, _ := r.keys.Parse(key); kind == record.KindCheckpoint && s.Written[id] > 0 {
			s.Checkpoints[id], _ = record.ReadCheckpoint(r.group, id, kv)
		}
	}

	return s
}

// isLargeJob reports whether the group is a job with more than maxParts parts.
func (r *records) isLargeJob() bool {
	s := groups.NewSnapshot(r.group, r.revision)
	set := func(control string) {
		if kv := r.all[r.keys.Control(r.group, control)]; kv != nil {
			s.Add(r.keys, slices.Values([]*mvccpb.KeyValue{kv}))
		}
	}

	set(groups.KindControl)

	// The list of a job has no pages.
	if s.IsJob() {
		set(groups.PartitionList)
	}

	return len(s.Controls.Partitions) > maxParts
}

// omitParts removes most inactive parts from the snapshot of a job, and counts them in its Omitted.
func omitParts(s *groups.Snapshot) {
	active := activeParts(s)

	// The list is in the order in which parts start, so the first waiting ones are next.
	var failed, done, paused, waiting []string
	for _, id := range s.Controls.Partitions {
		finished, isFinished := s.Controls.Finished[id]
		_, isPaused := s.Controls.Paused[id]

		switch {
		case active[id]:
		case finished.Failed:
			failed = append(failed, id)
		case isFinished:
			done = append(done, id)
		case isPaused:
			paused = append(paused, id)
		default:
			waiting = append(waiting, id)
		}
	}

	// An observer sees that a part has become done only if the snapshot has it, so the latest ones stay.
	slices.SortFunc(done, func(a, b string) int {
		return cmp.Or(cmp.Compare(s.Written[b], s.Written[a]), cmp.Compare(a, b))
	})

	omitted := make(map[string]bool)
	omitAfter := func(ids []string, kept int) int {
		rest := ids[min(kept, len(ids)):]
		for _, id := range rest {
			omitted[id] = true
		}

		return len(rest)
	}

	s.Omitted.Failed = omitAfter(failed, maxFailedParts)
	s.Omitted.Done = omitAfter(done, maxIdleParts)
	s.Omitted.Waiting = omitAfter(waiting, maxIdleParts)
	omitAfter(paused, maxIdleParts)

	for id := range omitted {
		if s.Controls.Paused[id].Lost {
			s.Omitted.Lost++
		}
	}

	s.Omitted.Parts = len(omitted)
	s.Controls.Partitions = slices.DeleteFunc(s.Controls.Partitions, func(id string) bool { return omitted[id] })
	s.Written, s.Omitted.Checkpoints = without(s.Written, omitted)
	s.Controls.Paused, s.Omitted.Paused = without(s.Controls.Paused, omitted)
	s.Controls.Finished, _ = without(s.Controls.Finished, omitted)
	s.Controls.Attempted, _ = without(s.Controls.Attempted, omitted)
}

// activeParts returns the parts that a member is working on, or whose state depends on more than their outcome.
func activeParts(s *groups.Snapshot) map[string]bool {
	active := make(map[string]bool)
	addKeys(active, s.Ownerships)
	addKeys(active, s.Failures)
	addKeys(active, s.Controls.Pinned)
	addKeys(active, s.Controls.Excluded)

	for _, assignment := range s.Assignments {
		for _, id := range assignment.Partitions {
			active[id] = true
		}
	}

	for id, pause := range s.Controls.Paused {
		// A loss of etcd pauses all parts.
		if pause.Failed && !pause.Lost {
			active[id] = true
		}
	}

	for key := range s.Corrupt {
		if id, err := url.PathUnescape(path.Base(key)); err == nil {
			active[id] = true
		}
	}

	return active
}

func addKeys[V any](set map[string]bool, from map[string]V) {
	for key := range from {
		set[key] = true
	}
}

// without returns a copy of a map without some keys, and how many of those it had. Deleting them would free no memory.
func without[V any](all map[string]V, omitted map[string]bool) (rest map[string]V, removed int) {
	rest = make(map[string]V)
	for key, value := range all {
		if !omitted[key] {
			rest[key] = value
		}
	}

	return rest, len(all) - len(rest)
}
