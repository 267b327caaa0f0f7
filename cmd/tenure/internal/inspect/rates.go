package inspect

import (
	"fmt"
	"math"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

const (
	// rateSpan is the time over which a rate is averaged if there are checkpoints more often.
	rateSpan = 5 * time.Second

	// minSpan is the shortest time between two checkpoints that gives a rate.
	minSpan = time.Second

	// idleAfter is the time without a new checkpoint after which the rate is 0 if it was unknown before.
	idleAfter = time.Minute
)

// UnknownRate is the rate of a partition without enough checkpoints yet.
const UnknownRate float64 = -1

// rates measures how many events per second the partitions of a group handle, from the sequence numbers of their
// checkpoints. It is by partition. The zero value is ready to use.
type rates map[string]rate

// rate is that of one partition, at its latest checkpoint.
type rate struct {
	position  int64
	at        time.Time     // when the checkpoint was first seen
	isNew     bool          // it was also written then, and not before the first call of add
	every     time.Duration // since the checkpoint before
	perSecond float64
}

// add adds a group's checkpoints.
func (r *rates) add(s *groups.Snapshot, now time.Time) {
	before := *r
	*r = make(rates, len(s.Checkpoints))
	for id, c := range s.Checkpoints {
		if !c.Position.HasSequenceNumber() {
			continue
		}
		_, byMember := s.Members[c.OwnerID]
		byOperator := c.OwnerID != "" && !byMember && s.Ownerships[id].OwnerID == ""
		was, known := before[id]
		if !known || byOperator || c.Position.SequenceNumber() != was.position &&
			(!was.isNew || c.Position.SequenceNumber() < was.position) {
			was = rate{c.Position.SequenceNumber(), now, before != nil, 0, UnknownRate}
		}
		if passed := now.Sub(was.at); c.Position.SequenceNumber() > was.position && passed >= minSpan {
			latest := float64(c.Position.SequenceNumber()-was.position) / passed.Seconds()
			if was.perSecond != UnknownRate {
				latest += (was.perSecond - latest) * math.Exp(-passed.Seconds()/rateSpan.Seconds())
			}
			was = rate{c.Position.SequenceNumber(), now, true, passed, latest}
		}
		(*r)[id] = was
	}
}

// all returns the rates of all partitions that have a checkpoint.
func (r *rates) all(now time.Time) map[string]float64 {
	all := make(map[string]float64, len(*r))
	for id, of := range *r {
		limit := max(2*rateSpan, 2*of.every)
		if of.perSecond == UnknownRate {
			limit = idleAfter
		}
		all[id] = of.perSecond
		if now.Sub(of.at) > limit {
			all[id] = 0
		}
	}
	return all
}

// PerSecond formats a rate, with one decimal below 10.
func PerSecond(rate float64) string {
	switch {
	case rate == UnknownRate:
		return "-"
	case rate > 0 && rate < 10:
		return fmt.Sprintf("%.1f", rate)
	}
	return screen.Number(int(math.Round(rate)))
}

// sumRates returns the sum of the known rates, or [UnknownRate] if all are unknown.
func sumRates(rates []float64) (sum float64) {
	unknown := 0
	for _, rate := range rates {
		if rate == UnknownRate {
			unknown++
		} else {
			sum += rate
		}
	}
	if unknown > 0 && unknown == len(rates) {
		return UnknownRate
	}
	return sum
}
