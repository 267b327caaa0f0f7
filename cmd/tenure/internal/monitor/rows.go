package monitor

import (
	"slices"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

// maxRows limits the partitions on a page, and maxFindings its findings. Anyone can request a page, and one with
// 100,000 rows would take more memory than the chart gives the monitor.
const (
	maxRows     = 10_000
	maxFindings = 200
)

// rowsOf returns at most maxRows partitions. It prefers those that fail, then those that need attention for another
// reason, and then those with an owner.
func rowsOf(v *inspect.View) (shown []inspect.Partition) {
	if v.Len() <= maxRows {
		return slices.Collect(v.Partitions())
	}

	const ranks = 4
	rankOf := func(p *inspect.Partition) int {
		switch {
		case p.Condition.State == inspect.Failing, p.Condition.State == inspect.Failed:
			return 0
		case p.NeedsAttention:
			return 1
		case p.OwnerID != "":
			return 2
		default:
			return ranks - 1
		}
	}

	for rank := range ranks {
		for p := range v.Partitions() {
			if len(shown) == maxRows {
				return shown
			}

			if rankOf(&p) == rank {
				shown = append(shown, p)
			}
		}
	}

	return shown
}
