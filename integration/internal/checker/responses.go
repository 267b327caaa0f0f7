package checker

import (
	"fmt"
	"time"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// checkDrains checks that handlers stop within the drain timeout.
func checkDrains(run Recording) (found Violations) {
	type id struct {
		partition string
		fence     int64
	}
	for name, reports := range run.Reports {
		asked := make(map[id]time.Duration) // when a handler was asked to drain
		for _, r := range reports {
			key := id{r.Partition, r.Fence}
			switch since, draining := asked[key]; {
			case r.Kind == member.Draining:
				asked[key] = r.At
			case !draining || r.Kind != member.Handled && r.Kind != member.Returned:
			case r.At > since+run.Drain:
				found = append(found, Violation{Drained, fmt.Sprintf("partition %s: %s had to drain from %v on and still ran at %v",
					r.Partition, name, since, r.At)})
				delete(asked, key)
			case r.Kind == member.Returned:
				delete(asked, key)
			}
		}
	}
	return found
}

// checkAcknowledged checks that each acknowledged checkpoint is in etcd's history under its fence, and that later reads
// return it or a newer one.
func checkAcknowledged(run Recording) (stats Stats, found Violations) {
	type fence struct {
		partition string
		revision  int64
	}
	owner := make(map[string]int64)
	highest := make(map[fence]int64) // checkpoint
	for _, c := range run.Changes {
		switch {
		case c.Kind == Ownership && c.Deleted:
			owner[c.Partition] = 0
		case c.Kind == Ownership:
			owner[c.Partition] = c.Revision
		case c.Kind == Checkpoint:
			key := fence{c.Partition, owner[c.Partition]}
			highest[key] = max(highest[key], c.SequenceNumber)
		}
	}
	for name, reports := range run.Reports {
		for _, r := range reports {
			key := fence{r.Partition, r.Fence}
			written, ok := highest[key]
			switch {
			case r.Kind == member.ReadBack:
				if r.Found < r.Sequence {
					found = append(found, Violation{Acknowledged, fmt.Sprintf(
						"partition %s: at %v, %s had a response that %d was written, and then read %d", r.Partition, r.Began, name,
						r.Sequence, r.Found)})
				}
			case r.Kind != member.Checkpointed && r.Kind != member.LateCheckpoint:
			case r.Outcome == member.OutcomeUnknown:
				stats.Unknown++
			case r.Outcome != "":
				stats.Rejected++
			default:
				stats.Acknowledged++
				if !ok || written < r.Sequence {
					found = append(found, Violation{Acknowledged, fmt.Sprintf(
						"partition %s: at %v, %s had a response that %d was written under fence %d; etcd's maximum is %d",
						r.Partition, r.At, name, r.Sequence, r.Fence, written)})
				}
			}
		}
	}
	return stats, found
}
