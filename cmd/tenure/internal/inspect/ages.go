package inspect

import (
	"maps"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// writeTimes records when checkpoints were written, by partition. It uses the local clock where possible, because the
// writer's may be wrong. It has no entry for a checkpoint whose own time is all that is known. The zero value is ready
// to use.
type writeTimes map[string]time.Time

// add adds the group's next snapshot. before is the previous one, or nil.
func (w *writeTimes) add(before, s *groups.Snapshot, now time.Time) {
	isFirst := before == nil
	if isFirst {
		*w = make(writeTimes)
		before = new(groups.Snapshot)
	}

	for id := range s.Checkpoints.ChangedSince(before.Checkpoints) {
		c, exists := s.Checkpoints.Lookup(id)
		revision := s.Written[id]

		switch {
		case !exists:
			delete(*w, id)
		case !isFirst && revision == before.Written[id]:
		case !isFirst && revision > before.Written[id]:
			// It has changed since the previous snapshot.
			(*w)[id] = now
		case c.LastModifiedTime.Before(now):
			// It is older than the first snapshot, or etcd was restored.
			delete(*w, id)
		default:
			(*w)[id] = now
		}
	}
}

// CheckpointAges returns a function that returns the time since a partition's checkpoint was written, if that is known.
// If the history has not seen the checkpoint change, its age relies on the writer's clock. The function may be called
// while the history changes.
func (h *History) CheckpointAges(now time.Time) func(partition string) (age time.Duration, known bool) {
	seen := maps.Clone(h.written)
	checkpoints := h.last.Checkpoints

	return func(id string) (time.Duration, bool) {
		at, wasSeen := seen[id]
		if !wasSeen {
			at = checkpoints.Get(id).LastModifiedTime
		}

		return max(0, now.Sub(at)), !at.IsZero()
	}
}
