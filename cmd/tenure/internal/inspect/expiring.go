package inspect

import (
	"cmp"
	"maps"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file has the one definition of a partition that keeps losing events to retention.
//
// A partition is overtaken if, between two queries, its hub has dropped events after its checkpoint. That can happen
// once to a healthy group, such as a new one that starts at the oldest event. It is expiring if that happens again much
// later, and it has not come close to catching up in between.
//
// A client that checkpoints by count may have handled all the events that expire after its last checkpoint. So the
// partition must also be known to be behind: its checkpoint has advanced in between, it has long been stopped, or its
// owners keep exiting.
//
// Two simpler rules fail. A page for any expired event that an owner reports would miss SDK clients and dead fleets. A
// page for a checkpoint that stays before the first event would miss a slow fleet if its hub drops events only once an
// hour, and would fire for an idle client that checkpoints by count.

const (
	// overtakenAgainAfter is the least time between the two, and for which a stop must have lasted.
	overtakenAgainAfter = 10 * time.Minute

	// expiringFor is how long a partition stays expiring without another loss. A hub may drop events only once an hour.
	expiringFor = 2 * time.Hour

	// A slow crash loop counts after crashLoopAfter, if no run has lasted longer than crashLoopRun. A deploy and its
	// rollback are over by then, and hourly restarts are too rare. It also takes crashLoopExits, because a long
	// maintenance and a restart can fill that time too.
	crashLoopAfter = time.Hour
	crashLoopExits = 3
	crashLoopRun   = 30 * time.Minute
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

	isReset bool

	// A reset to the earliest position, or to an expired one, means whatever the hub has when the fleet starts. If that
	// is an hour later, the oldest events are no loss. But those that have arrived since the reset are, so excusedUpTo
	// is the hub's last event when such a reset was first seen. Otherwise it is -1.
	excusedUpTo int64

	// The first and the last query that have found it stopped, see [isStopped]. Both are zero once it runs again.
	stoppedFrom, stoppedUntil time.Time

	// The first and the last query that have found no owner, and the exits from one to the other. All are zero after a
	// long run.
	unownedFrom, unownedUntil time.Time
	exits                     int
	excusedFor                time.Duration // how much of that time does not count towards a crash loop

	wasUnowned bool // at the previous query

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
		c := h.last.Checkpoints.Get(id)
		if !isAtRisk(c, retained) {
			delete(h.expiries, id)
			continue
		}

		e := h.expiries[id]
		if e == nil || !e.continuesWith(c) {
			e = newExpiry(c, retained)
			h.expiries[id] = e
		}

		// After a restart, the monitor cannot tell whether a position had expired before its reset. If we excused it,
		// the page for a forgotten pause would resolve for a whole retention.
		if _, isPaused := h.last.Controls.Paused[id]; isPaused && e.checkpoint >= 0 {
			e.excusedUpTo = -1
		}

		e.followStop(isStopped(h.last, id), now)
		e.followExits(h.last.Ownerships.Get(id).OwnerID == "", now)
		e.observe(c.Position.SequenceNumber(), retained.Dropped, now)
	}
}

// isAtRisk reports whether a checkpoint marks a consumer's progress or a reset, and has not reached the newer half of
// the events.
func isAtRisk(c tenure.Checkpoint, retained Retention) bool {
	at := c.Position
	isOfHub := at.Generation() == "" || at.Generation() == retained.Generation
	awaitsEvents := at.HasSequenceNumber() && !c.State.Finished

	return isOfHub && awaitsEvents && at.SequenceNumber()-retained.Dropped < retained.Last-at.SequenceNumber()
}

// isReset reports whether a checkpoint is a start instead of progress: an operator's, or that of "--start earliest".
func isReset(c tenure.Checkpoint) bool { return c.State.Reset || c.Position.SequenceNumber() < 0 }

// isStopped reports whether a partition has no owner, or one that fails or has requested a delay. A slow call does not
// count, because a worker that keeps up is reported as slow if it checkpoints by count.
func isStopped(s *groups.Snapshot, id string) bool {
	failure := s.Failures[id]
	return s.Ownerships.Get(id).OwnerID == "" || failure.Count > 0 || !failure.RetryAt.IsZero()
}

func newExpiry(c tenure.Checkpoint, retained Retention) *expiry {
	e := &expiry{
		checkpoint:  c.Position.SequenceNumber(),
		dropped:     retained.Dropped,
		isReset:     isReset(c),
		excusedUpTo: -1,
	}

	if e.isReset && e.checkpoint <= retained.Dropped {
		e.excusedUpTo = retained.Last
	}

	return e
}

// continuesWith reports whether a checkpoint is the previous one, or a consumer's progress since then. Neither a reset
// nor the first checkpoint after it shows that a fleet is too slow.
func (e *expiry) continuesWith(c tenure.Checkpoint) bool {
	if isReset(c) {
		return e.isReset && c.Position.SequenceNumber() == e.checkpoint
	}

	return !e.isReset && c.Position.SequenceNumber() >= e.checkpoint
}

// followStop begins, extends or ends a stop. A stop outlasts a short ownership, or a crash loop would hide it.
func (e *expiry) followStop(isStopped bool, now time.Time) {
	switch {
	case isStopped:
		e.stoppedFrom = cmp.Or(e.stoppedFrom, now)
		e.stoppedUntil = now
	case now.Sub(e.stoppedUntil) > maxSilence:
		e.stoppedFrom = time.Time{}
		e.stoppedUntil = time.Time{}
	}
}

func (e *expiry) staysStopped() bool { return e.stoppedUntil.Sub(e.stoppedFrom) >= overtakenAgainAfter }

// followExits follows a crash loop that is too slow to be one stop, as when a pod runs out of memory after minutes.
func (e *expiry) followExits(isUnowned bool, now time.Time) {
	if now.Sub(e.unownedUntil) > crashLoopRun {
		e.unownedFrom = time.Time{}
		e.unownedUntil = time.Time{}
		e.exits = 0
		e.excusedFor = 0
		e.wasUnowned = false
	}

	if isUnowned && !e.wasUnowned {
		e.exits++
	}

	// Only the first minutes of a long outage count. Otherwise an hour of maintenance, a deploy and its rollback would
	// make a loop.
	if isUnowned && e.wasUnowned && e.staysStopped() {
		e.excusedFor += now.Sub(e.unownedUntil)
	}

	e.wasUnowned = isUnowned
	if isUnowned {
		e.unownedFrom = cmp.Or(e.unownedFrom, now)
		e.unownedUntil = now
	}
}

func (e *expiry) observe(checkpoint, dropped int64, now time.Time) {
	isOvertaken := dropped > max(e.checkpoint, e.dropped, e.excusedUpTo)
	e.checkpoint = checkpoint
	e.dropped = dropped

	// A healthy client may restart, or fail once, just when its hub drops events. So a stop counts only if it lasts,
	// or keeps recurring.
	keepsExiting := e.exits >= crashLoopExits && e.unownedUntil.Sub(e.unownedFrom)-e.excusedFor >= crashLoopAfter
	isBehind := checkpoint > e.overtakenCheckpoint || e.staysStopped() || keepsExiting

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

// markExpiring marks partitions of a view that is not shared yet. It keeps the map.
func (v *View) markExpiring(ids map[string]bool) {
	maps.DeleteFunc(ids, func(id string, _ bool) bool {
		r := v.rowOf(id)
		return r == nil || r.hasEnded()
	})

	v.expiring = ids
	v.Summary.Expiring = len(ids)

	if v.Summary.Expiring > 0 {
		// Their rates are unknown, and the sum of the others could make a busy fleet look stopped.
		v.Rate = UnknownRate
		v.Summary.NeedsAttention = true
	}
}
