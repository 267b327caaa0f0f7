package inspect

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

const (
	// rateSpan is the window over which a rate is averaged if checkpoints are more frequent than that.
	rateSpan = 5 * time.Second

	// minSpan is the shortest interval between two checkpoints from which a rate is computed.
	minSpan = time.Second

	// idleAfter is how long without a new checkpoint it takes for an unknown rate to become 0.
	idleAfter = time.Minute
)

// UnknownRate is the rate of a partition without enough checkpoints yet.
const UnknownRate float64 = -1

// rates measures the events handled per second in each partition of a group, from the sequence numbers of its
// checkpoints. The zero value is ready to use.
type rates map[string]rate

// rate is one partition's rate as of its latest checkpoint.
type rate struct {
	position  int64
	at        time.Time     // when the checkpoint was first seen
	isNew     bool          // it was written at that time, not before the first call to add
	interval  time.Duration // since the previous checkpoint
	perSecond float64
}

// add adds a group's checkpoints.
func (r *rates) add(s *groups.Snapshot, now time.Time) {
	isFirst := *r == nil
	if isFirst {
		*r = make(rates)
	}

	isSparse := s.IsSparse()
	maps.DeleteFunc(*r, func(id string, _ rate) bool { return !s.Checkpoints.Has(id) })

	for id, c := range s.Checkpoints.All() {
		owner := s.Ownerships.Get(id).OwnerID
		if !c.Position.HasSequenceNumber() || isSparse || (owner == "" && hasEnded(s, id)) {
			delete(*r, id)
			continue
		}

		// If an operator moves a checkpoint forward, the events in between were not handled.
		_, byMember := s.Members[c.OwnerID]
		byOperator := c.OwnerID != "" && !byMember && owner == ""

		position := c.Position.SequenceNumber()
		current, known := (*r)[id]
		isRewound := position < current.position

		// A checkpoint in the first snapshot may be minutes old. If the next one came a second later and we measured
		// between the two, the events of those minutes would count for that second.
		isFirstChange := !current.isNew && position != current.position

		startsOver := !known || byOperator || isRewound || isFirstChange
		if startsOver {
			current = rate{position: position, at: now, isNew: !isFirst, perSecond: UnknownRate}
		}

		elapsed := now.Sub(current.at)
		if position > current.position && elapsed >= minSpan {
			perSecond := float64(position-current.position) / elapsed.Seconds()

			// This is an exponential moving average, weighted by time because checkpoints come at irregular intervals.
			if current.perSecond != UnknownRate {
				perSecond += (current.perSecond - perSecond) * math.Exp(-elapsed.Seconds()/rateSpan.Seconds())
			}

			current = rate{position: position, at: now, isNew: true, interval: elapsed, perSecond: perSecond}
		}

		(*r)[id] = current
	}
}

// hasEnded reports whether an unowned partition is finished or has left the list. Those can be far more than the
// others.
func hasEnded(s *groups.Snapshot, id string) bool {
	_, isInList := slices.BinarySearch(s.Controls.Partitions, id)
	return s.Controls.Has(id, groups.Finished) || (!isInList && len(s.Members) > 0 && isListCurrent(s, id))
}

// all returns the rates of all partitions that have a checkpoint.
func (r *rates) all(now time.Time) map[string]float64 {
	all := make(map[string]float64, len(*r))
	for id, last := range *r {
		// When events stop, so do checkpoints. Without a limit, the last rate would be shown forever.
		limit := max(2*rateSpan, 2*last.interval)
		if last.perSecond == UnknownRate {
			limit = idleAfter
		}

		all[id] = last.perSecond
		if now.Sub(last.at) > limit {
			all[id] = 0
		}
	}

	return all
}

// PerSecond formats a rate, with one decimal below 10. Only a rate of 0 reads as 0.
func PerSecond(rate float64) string {
	switch {
	case rate == UnknownRate:
		return "-"
	case rate > 0 && rate < 0.05:
		return "<0.1"
	case rate > 0 && rate < 10:
		return fmt.Sprintf("%.1f", rate)
	}

	return screen.Number(int(math.Round(rate)))
}

// rateSum adds up rates. The zero value has none.
type rateSum struct {
	sum                  float64
	hasKnown, hasUnknown bool
}

func (s rateSum) plus(rate float64) rateSum {
	if rate == UnknownRate {
		s.hasUnknown = true
	} else {
		s.hasKnown = true
		s.sum += rate
	}

	return s
}

// value returns the sum of the known rates, or [UnknownRate] if all are unknown.
func (s rateSum) value() float64 {
	if s.hasUnknown && !s.hasKnown {
		return UnknownRate
	}

	return s.sum
}
