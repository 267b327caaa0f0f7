package eventhubs

import (
	"math"
	"time"
)

// With these values, the traffic is heavy from about 2,000 events a second, or after a burst of 150. A backlog stays
// heavy during the round trips to a distant hub.
const (
	trafficHalfLife = 50 * time.Millisecond
	heavyTraffic    = 150
)

// traffic tells a link with a backlog from one that has caught up. It counts the recent events, whose weight halves
// every trafficHalfLife.
//
// If a link always waited for more events, it would delay each event of a quiet partition. If it never waited, a
// backlog would cost more CPU time, and a handler that wants batches would get a burst in several calls. A single pause
// does not end the heavy traffic, because a backlog has pauses too.
type traffic struct {
	recent    float64
	decayedAt time.Time
}

// add counts events that have arrived since the last call of isHeavy.
func (t *traffic) add(events int) { t.recent += float64(events) }

// isHeavy reports whether a short wait is likely to yield enough events to save CPU time.
func (t *traffic) isHeavy(now time.Time) bool {
	t.recent *= math.Exp2(-float64(now.Sub(t.decayedAt)) / float64(trafficHalfLife))
	t.decayedAt = now

	return t.recent >= heavyTraffic
}
