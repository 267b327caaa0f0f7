package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// clockTolerance is the largest clock skew that is not reported. It allows for requests that wait before etcd applies
// them.
const clockTolerance = time.Minute

// skewedClocks describes the owners whose clocks are skewed. Revisions give the order in which records were written,
// so if an earlier record has a much later timestamp, one of the two clocks is wrong.
func skewedClocks(s *groups.Snapshot, now time.Time) (texts []string) {
	type written struct {
		revision int64
		at       time.Time
		owner    string
	}

	all := make([]written, 0, s.Ownerships.Len())
	for id := range s.Ownerships.IDs() {
		if c, isByOwner := s.CheckpointByOwner(id); isByOwner && !c.LastModifiedTime.IsZero() {
			all = append(all, written{revision: s.Written[id], at: c.LastModifiedTime, owner: c.OwnerID})
		}
	}

	slices.SortFunc(all, func(a, b written) int { return cmp.Compare(a.revision, b.revision) })

	ahead := make(map[string]time.Duration)
	behind := make(map[string]time.Duration)
	var latest written
	for _, w := range all {
		aheadBy := w.at.Sub(now)
		behindBy := latest.at.Sub(w.at)

		switch {
		case aheadBy > clockTolerance:
			// If this timestamp became the latest, the correct clocks would all seem to be behind.
			ahead[w.owner] = max(ahead[w.owner], aheadBy)
		case w.at.After(latest.at):
			latest = w
		case behindBy > clockTolerance && latest.owner != w.owner:
			behind[w.owner] = max(behind[w.owner], behindBy)
		}
	}

	for _, owner := range Sorted(ahead) {
		texts = append(texts, fmt.Sprintf("the clock of %s is ahead of this machine's by %s", owner, span(ahead[owner])))
	}

	for _, owner := range Sorted(behind) {
		texts = append(texts, fmt.Sprintf("the clock of %s is behind the other clocks by %s", owner, span(behind[owner])))
	}

	return texts
}
