package plan

import (
	"slices"
	"time"
)

const (
	// averageLoad is the load of an average partition. Loads are relative to it.
	averageLoad = 100

	// idleLoad is the load of a partition without events. It still has a cost for its member, and may become busy.
	idleLoad = averageLoad / 20
)

// MinArrivals is the minimum number of events per minute and member to balance by load. With fewer events, loads are
// mostly noise, and partitions are balanced by count or with the previous loads.
const MinArrivals = 100

// Unknown is the arrival rate of a partition that was not measured.
const Unknown int64 = -1

// Loads converts arrival rates, in events per minute, to relative loads. Partitions with an [Unknown] rate get the
// median of the others. It returns nil if there are too few events to balance among that many members.
func Loads(arrivals []int64, members int) []int64 {
	known := slices.DeleteFunc(slices.Clone(arrivals), func(n int64) bool { return n < 0 })
	if len(known) == 0 {
		return nil
	}

	slices.Sort(known)
	median := known[len(known)/2]

	counted := slices.Clone(arrivals)
	var sum float64
	for p, n := range counted {
		if n < 0 {
			counted[p] = median
		}

		sum += float64(counted[p])
	}

	if sum < MinArrivals*float64(members) {
		return nil
	}

	for p, n := range counted {
		counted[p] = max(idleLoad, int64(averageLoad*float64(n)*float64(len(counted))/sum))
	}

	return counted
}

// Steady decides when to replace the loads that a group is planned with. Loads fluctuate, and each move costs a drain.
//
// If each plan used the latest loads, partitions would move with every burst, even with a threshold. The wait starts
// over when partitions are added or removed. If it went on, a list that keeps growing would be balanced better, but
// short bursts would move partitions again.
type Steady struct {
	Sustain time.Duration // how long the latest loads must have called for moves

	since time.Time // when the latest loads started to call for moves
	early []int64   // the latest loads in the first half of the time since then
}

// Consider returns the loads to replace in.Load with, or nil to keep it. Call it with each new measurement.
func (s *Steady) Consider(in Input, latest []int64, now time.Time) []int64 {
	in.Load = latest
	if latest == nil || slices.Equal(Assign(in), in.Owner) {
		s.since = time.Time{}
		return nil
	}

	// Start to wait. If partitions were added or removed, the early loads no longer match them, so start again.
	if s.since.IsZero() || len(s.early) != len(latest) {
		s.since = now
	}

	switch waited := now.Sub(s.since); {
	case waited <= s.Sustain/2:
		s.early = latest
		return nil
	case waited < s.Sustain:
		return nil
	}

	// The readings may have called for moves because of different bursts, each of them short. Taking the lower of the
	// early and the latest load ignores those that have just started or are already over.
	lasting := slices.Clone(latest)
	for p, load := range s.early {
		lasting[p] = min(lasting[p], load)
	}

	s.since = time.Time{}
	in.Load = lasting
	if slices.Equal(Assign(in), in.Owner) {
		return nil
	}

	return lasting
}
