package inspect

import (
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// writeTimes records when each partition's checkpoint was written. It uses the local clock where possible, because the
// writer's may be wrong. It is nil before the first snapshot.
type writeTimes map[string]writeTime

type writeTime struct {
	revision int64
	at       time.Time // zero if it is unknown
}

// next returns the times updated with the group's next snapshot.
func (w writeTimes) next(s *groups.Snapshot, now time.Time) writeTimes {
	next := make(writeTimes, len(s.Written))
	for id, revision := range s.Written {
		was := w[id]
		stated := s.Checkpoints[id].LastModifiedTime

		at := now
		switch {
		case revision == was.revision:
			at = was.at
		case w != nil && revision > was.revision:
			// It has changed since the previous snapshot.
		case stated.Before(now):
			// It is older than the first snapshot, or etcd was restored.
			at = stated
		}

		next[id] = writeTime{revision: revision, at: at}
	}

	return next
}

// CheckpointAges returns the time since each checkpoint was written, by partition. If the history has not seen a
// checkpoint change, its age relies on the writer's clock.
func (h *History) CheckpointAges(now time.Time) map[string]time.Duration {
	ages := make(map[string]time.Duration, len(h.written))
	for id, written := range h.written {
		if !written.at.IsZero() {
			ages[id] = max(0, now.Sub(written.at))
		}
	}

	return ages
}
