package inspect

import (
	"fmt"
	"math"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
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

// arrivalsOf returns the arrivals of a partition with this checkpoint, or nil if they are unknown or do not count.
func arrivalsOf(s *groups.Snapshot, id string, c tenure.Checkpoint) *int64 {
	if c.State.Arrivals == nil || s.Controls.Has(id, groups.Pause, groups.Finished) {
		return nil
	}

	return c.State.Arrivals
}

// loadOf returns the load of a partition with this checkpoint, or nil.
func (v *View) loadOf(id string, c tenure.Checkpoint) *Load {
	n := arrivalsOf(v.Snapshot, id, c)
	if n == nil || v.totalArrivals == 0 {
		return nil
	}

	return &Load{Arrivals: *n, Share: round(float64(*n) / v.totalArrivals * float64(len(v.Snapshot.Members)))}
}

// addLoads gives partitions and members their loads, unless too few events arrive to compare them.
func (v *View) addLoads() {
	s := v.Snapshot

	// A snapshot of some partitions does not have the total.
	if s.Only != nil {
		return
	}

	sum := 0.0
	byMember := make(map[string]int64)
	for id, c := range s.Checkpoints.All() {
		if n := arrivalsOf(s, id, c); n != nil {
			byMember[s.Ownerships.Get(id).OwnerID] += *n
			sum += float64(*n)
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

	v.totalArrivals = sum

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
