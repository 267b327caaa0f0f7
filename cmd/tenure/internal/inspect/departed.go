package inspect

import (
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// Departed returns the partitions that have a checkpoint in the snapshot, even a corrupt one, and have departed, see
// [Partition.HasDeparted]. Its time depends on the number of checkpoints, and hardly on the group's other records.
func Departed(s *groups.Snapshot) (departed []string) {
	candidates := slices.Collect(s.Checkpoints.IDs())
	for id := range corruptOf(s) {
		if IsCorrupt(s, id) {
			candidates = append(candidates, id)
		}
	}

	// A partition in the list has not departed, and the fate of the others does not depend on it. So the view needs no
	// row for it.
	unlisted := *s
	unlisted.Controls.Partitions = s.Controls.Partitions[:0:0]
	unlisted.Controls.Paused = make(map[string]groups.Control)
	unlisted.Ownerships = groups.Table[tenure.Ownership]{}

	isUnlisted := make(map[string]bool, len(candidates))
	for _, id := range candidates {
		if _, isListed := slices.BinarySearch(s.Controls.Partitions, id); isListed {
			continue
		}

		isUnlisted[id] = true

		if o, exists := s.Ownerships.Lookup(id); exists {
			unlisted.Ownerships.Put(id, o)
		}

		if pause, exists := s.Controls.Paused[id]; exists {
			unlisted.Controls.Paused[id] = pause
		}
	}

	for p := range newUnmeasured(&unlisted, false, SeenLoss{}).where(func(r *row) bool { return isUnlisted[r.id] }) {
		if p.HasDeparted() {
			departed = append(departed, p.ID)
		}
	}

	return departed
}
