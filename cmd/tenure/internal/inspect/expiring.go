package inspect

import (
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
)

// This file has the one definition of a partition that keeps losing events to retention.
//
// A partition is overtaken if, between two queries, its hub has dropped events after its checkpoint. That can happen
// once to a healthy group, such as a new one that starts at the oldest event. It is expiring if that happens again much
// later, and it has not come close to catching up in between. See decision 112.

const (
	// overtakenAgainAfter is the least time between the two.
	overtakenAgainAfter = 10 * time.Minute

	// expiringFor is how long a partition stays expiring without another loss. A hub may drop events only once an hour.
	expiringFor = 2 * time.Hour
)

// Retention is which events of a partition an event hub has.
type Retention struct {
	Generation    string
	Dropped, Last int64 // the sequence numbers of the last event that has expired, and of the last one
}

// RetentionOf converts a partition's properties.
func RetentionOf(partition azeventhubs.PartitionProperties, generation string) Retention {
	r := Retention{
		Generation: generation,
		Dropped:    partition.BeginningSequenceNumber - 1,
		Last:       partition.LastEnqueuedSequenceNumber,
	}

	if partition.IsEmpty {
		r.Dropped = r.Last
	}

	return r
}

// expiry follows a partition whose checkpoint is in the older half of the retained events, or before them.
type expiry struct {
	checkpoint, dropped int64 // at the previous query

	// When it was first overtaken, and its checkpoint then.
	overtakenAt         time.Time
	overtakenCheckpoint int64

	expiringAt time.Time // when it was last overtaken again
}

// AddRetention adds the result of a query of the group's hub, by partition. It ignores a query that it has seen.
func (h *History) AddRetention(all map[string]Retention, now time.Time) {
	if !now.After(h.queriedAt) {
		return
	}

	h.queriedAt = now
	if h.expiries == nil {
		h.expiries = make(map[string]*expiry)
	}

	for id, retained := range all {
		c := h.last.Checkpoints[id]
		number := c.Position.SequenceNumber()

		switch e := h.expiries[id]; {
		case !isAtRisk(c, retained):
			delete(h.expiries, id)
		case e == nil, number < e.checkpoint:
			h.expiries[id] = &expiry{checkpoint: number, dropped: retained.Dropped}
		default:
			e.observe(number, retained.Dropped, h.last.Ownerships[id].OwnerID != "", now)
		}
	}
}

// isAtRisk reports whether a checkpoint marks a consumer's progress, and has not reached the newer half of the events.
func isAtRisk(c tenure.Checkpoint, retained Retention) bool {
	at := c.Position
	isOfHub := at.Generation() == "" || at.Generation() == retained.Generation
	isProgress := at.HasSequenceNumber() && at.SequenceNumber() >= 0 && !c.State.Reset && !c.State.Finished

	return isOfHub && isProgress && at.SequenceNumber()-retained.Dropped < retained.Last-at.SequenceNumber()
}

func (e *expiry) observe(checkpoint, dropped int64, isOwned bool, now time.Time) {
	isOvertaken := dropped > max(e.checkpoint, e.dropped)
	e.checkpoint = checkpoint
	e.dropped = dropped

	// A client that checkpoints by count may have handled all the events that expire after its last checkpoint.
	isBehind := checkpoint > e.overtakenCheckpoint || !isOwned

	switch {
	case !isOvertaken:
	case e.overtakenAt.IsZero():
		e.overtakenAt = now
		e.overtakenCheckpoint = checkpoint
	case isBehind && now.Sub(e.overtakenAt) >= overtakenAgainAfter:
		e.expiringAt = now
	}
}

// expiring returns the partitions that keep losing events.
func (h *History) expiring(now time.Time) map[string]bool {
	all := make(map[string]bool)
	for id, e := range h.expiries {
		if now.Sub(e.expiringAt) < expiringFor {
			all[id] = true
		}
	}

	return all
}

// markExpiring marks partitions of a view that is not shared yet.
func (v *View) markExpiring(ids map[string]bool) {
	for i := range v.Partitions {
		if p := &v.Partitions[i]; ids[p.ID] && !p.Condition.HasEnded() {
			p.IsExpiring = true
			v.Summary.Expiring++
		}
	}

	if v.Summary.Expiring > 0 {
		// Their rates are unknown, and the sum of the others could make a busy fleet look stopped.
		v.Rate = UnknownRate
		v.setStates()
	}
}
