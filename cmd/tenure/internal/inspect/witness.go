package inspect

import (
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// This file is what only an observer that has outlived a loss of etcd's data can tell. A group without a running
// process leaves no trace in the new etcd, and looks like one that has never run.

// dataLost is why the records of a snapshot are missing in the next, see [WentBack].
const dataLost = "etcd has lost data"

// WentBack reports whether etcd has lost data between two snapshots of a group. The proof is that of package heal.
// Missing records are none: after "tenure group delete", a listing looks the same.
func WentBack(before, after *groups.Snapshot) bool { return after.Revision < before.Revision }

// SeenLoss is the latest loss of a group's positions that a [History] has seen. It is zero if there was none.
type SeenLoss struct {
	At time.Time

	// Vanished is the number of partitions that had a checkpoint or a result, until the group has one again.
	Vanished int

	// AwaitsHealing means that the group was running, and that none of its processes has returned yet.
	AwaitsHealing bool
}

// next returns the state after a group's next snapshot.
func (l SeenLoss) next(before, after *groups.Snapshot, now time.Time) SeenLoss {
	if had := countPositions(before); had > 0 && WentBack(before, after) {
		l = SeenLoss{At: now, Vanished: had, AwaitsHealing: before.IsRunning()}
	}

	// The snapshot of a later format hides the group's checkpoints.
	if countPositions(after) > 0 || after.LaterFormat != nil {
		return SeenLoss{At: l.At}
	}

	// A process may return without a position to put back, because all partitions were paused. A provisional mark is
	// from a straggler that never knew the checkpoints, so the owners are still to come.
	if mark := after.Controls.Loss; mark != nil && !mark.Provisional {
		l.AwaitsHealing = false
	}

	return l
}

// countPositions returns the number of partitions that have a checkpoint or a result.
func countPositions(s *groups.Snapshot) int {
	n := s.Checkpoints.Len()
	for id := range s.Controls.Finished {
		if !s.Checkpoints.Has(id) {
			n++
		}
	}

	return n
}
