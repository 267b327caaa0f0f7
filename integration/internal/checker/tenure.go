package checker

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// Tenure is one run of a handler that handled at least one event.
type Tenure struct {
	Member, Partition string
	Fence             int64
	Begin             time.Duration   // of the first event
	End               time.Duration   // of the last event, or of trust if that ended first
	Events            []member.Report // in order
	Draining          bool            // The handler was asked to drain.
	Drained           *member.Report  // The handler returned after that.
	Finished          *member.Report  // The handler called SetFinalPosition.
	Released          *member.Report  // The member released the partition.
}

func (t Tenure) String() string {
	return fmt.Sprintf("%s from %v to %v under fence %d", t.Member, t.Begin, t.End, t.Fence)
}

// last returns the number of the last handled event.
func (t Tenure) last() int64 { return t.Events[len(t.Events)-1].Sequence }

// TenuresOf returns each partition's tenures, in the order in which they began.
func TenuresOf(reports map[string][]member.Report) map[string][]*Tenure {
	type id struct {
		member, partition string
		fence             int64
	}
	found := make(map[id]*Tenure)
	all := make(map[string][]*Tenure)
	for name, own := range reports {
		for _, r := range own {
			id := id{name, r.Partition, r.Fence}
			t := found[id]
			if t == nil && r.Kind == member.Handled {
				t = &Tenure{Member: name, Partition: r.Partition, Fence: r.Fence, Begin: r.Began}
				found[id] = t
				all[r.Partition] = append(all[r.Partition], t)
			}
			switch {
			case t == nil:
			case r.Kind == member.Handled:
				t.Events = append(t.Events, r)
				t.End = max(t.End, min(r.At, r.Trusted))
			case r.Kind == member.Draining:
				t.Draining = true
			case r.Kind == member.Returned && t.Draining:
				t.Drained = &r
			case r.Kind == member.Finished:
				t.Finished = &r
			case r.Kind == member.Released:
				t.Released = &r
			}
		}
	}
	for _, of := range all {
		slices.SortFunc(of, func(a, b *Tenure) int { return cmp.Compare(a.Begin, b.Begin) })
	}
	return all
}
