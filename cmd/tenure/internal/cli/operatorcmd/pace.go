package operatorcmd

import (
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// The checkpoints of a large group change faster than a command can look at them. So it rests between two looks, for
// restFactor times as long as the last one took.
const (
	restFactor = 10
	maxRest    = 10 * time.Second // the process may have been suspended during the look

	// manyPartitions is the size from which a group is paced. A rest would hide short-lived states from --watch.
	manyPartitions = 1000
)

// hasManyPartitions reports whether looking at a group takes noticeable time.
func hasManyPartitions(s *groups.Snapshot) bool {
	return max(len(s.Controls.Partitions), s.Ownerships.Len(), s.Checkpoints.Len()) >= manyPartitions
}

// restAfter returns how long to rest after a look at a snapshot.
func restAfter(s *groups.Snapshot, took time.Duration) time.Duration {
	if !hasManyPartitions(s) {
		return 0
	}

	return min(restFactor*took, maxRest)
}
