package inspect

import (
	"fmt"
	"math"

	"github.com/tenure-go/tenure/internal/record"
)

// Load measures how busy a partition or a member is.
type Load struct {
	Arrivals int64   `json:"arrivals"` // events that arrive per minute
	Share    float64 `json:"share"`    // relative to an average member's load under an even split
}

// busy is the share at which a partition is too busy for one member, so that moving it does not help. With about as
// many partitions as members, a share near 1 is normal.
const busy = 1.5

// Text returns the load for a table.
func (l *Load) Text() string {
	if l == nil {
		return "-"
	}

	return fmt.Sprintf("%.0f%%", 100*l.Share)
}

// addLoads adds the loads of partitions and members, unless too few events arrive to compare them.
func (v *View) addLoads() {
	s := v.Snapshot

	sum := 0.0
	arrivals := make(map[string]int64)
	byMember := make(map[string]int64)
	for id, c := range s.Checkpoints {
		_, paused := s.Controls.Paused[id]
		_, finished := s.Controls.Finished[id]
		isActive := !paused && !finished
		if isActive && c.State.Arrivals != nil {
			arrivals[id] = *c.State.Arrivals
			byMember[s.Ownerships[id].OwnerID] += *c.State.Arrivals
			sum += float64(*c.State.Arrivals)
		}
	}

	totalWeight := 0.0
	for _, m := range s.Members {
		totalWeight += float64(max(1, m.Weight))
	}

	members := float64(len(s.Members))
	if sum < record.MinArrivals*max(1, members) || members == 0 {
		return
	}

	for i := range v.Partitions {
		if n, known := arrivals[v.Partitions[i].ID]; known {
			v.Partitions[i].Load = &Load{Arrivals: n, Share: round(float64(n) / sum * members)}
		}
	}

	for i := range v.Members {
		// SDK clients and absent members have no weight.
		m := &v.Members[i]
		if m.Weight > 0 {
			n := byMember[m.OwnerID]
			m.Load = &Load{Arrivals: n, Share: round(float64(n) / sum * totalWeight / float64(m.Weight))}
		}
	}
}

func round(share float64) float64 { return math.Round(100*share) / 100 }
