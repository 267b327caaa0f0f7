package groups

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// timelineLength is how far back a [Timeline] can distinguish ages.
const timelineLength = 10 * time.Minute

// Timeline estimates the age of revisions using only the local clock. It learns from reads that a member makes anyway.
// It is safe for concurrent use.
type Timeline struct {
	mu   sync.Mutex
	seen []revisionSample // oldest first
}

// observe records that etcd has reached a revision.
func (t *Timeline) observe(revision int64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := time.Now()
	if n := len(t.seen); n == 0 || revision > t.seen[n-1].revision {
		t.seen = append(t.seen, revisionSample{at: now, revision: revision})
	}

	for len(t.seen) > 1 && now.Sub(t.seen[1].at) >= timelineLength {
		t.seen = t.seen[1:]
	}
}

func (t *Timeline) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.seen = nil
}

// Age returns a lower bound for the age of a revision. For the revision of a plan, it is too low by at most the
// interval between two renewals of the lease. Revisions from before this process joined appear as old as the process.
func (t *Timeline) Age(revision int64) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	// The revision existed by the time of the first sample that is at least as high.
	i, _ := slices.BinarySearchFunc(t.seen, revision, func(sample revisionSample, target int64) int {
		return cmp.Compare(sample.revision, target)
	})

	if i == len(t.seen) {
		return 0
	}

	return time.Since(t.seen[i].at)
}
