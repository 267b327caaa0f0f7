package schedule

import (
	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// fullList is the size in bytes at which the checkpoint's list stops growing. That is about 16,000 ranges. Each
// checkpoint repeats the list, so the bytes written grow with the square of the time for which a key fails.
//
// Each way to write less has a price. Fewer checkpoints would break the bound of CheckpointCount, a list that omits
// events would repeat them, and a lower limit would stop all keys sooner.
const fullList = 64 << 10

// longList is the size in bytes beyond which only failing keys may make the list grow, see [Scheduler.Held].
const longList = 8 << 10

// The list is measured only now and then. In between, each event of a call is assumed to add a range, see [rangeBytes].
const (
	// measureAfter is the growth from ended calls after which it is measured again, even without a checkpoint.
	measureAfter = 4 << 10

	// listBudget limits the size that the list can reach once the running calls have ended. Sixteen batches of 500 events
	// with timestamps as their numbers could otherwise take it from below fullList to beyond [seqset.MaxBytes].
	listBudget = 96 << 10
)

// rangeBytes estimates the size of a range with only this event: two commas, and two numbers like the distance from the
// previous event.
func rangeBytes[E any](e *event[E]) int {
	size := 4
	for distance := e.number - e.before.SequenceNumber(); distance >= 10; distance /= 10 {
		size += 2
	}

	return size
}

// countGrowth accounts for a call that has ended.
func (s *Scheduler[E]) countGrowth(c *Call[E]) {
	s.runningGrowth -= c.growth
	s.endedGrowth += c.growth

	if s.endedGrowth >= measureAfter {
		s.Checkpoint()
	}
}

// Checkpoint returns the last position before the first unhandled event, and the encoded list of handled events after
// it. The position is zero if none is known. The size of the list determines [Scheduler.IsListFull].
func (s *Scheduler[E]) Checkpoint() (at tenure.Position, list string) {
	// add appends a range of handled events. It ignores an empty one, and merges one that adjoins the previous range.
	var ranges []seqset.Range
	add := func(from, to int64) {
		switch last := len(ranges) - 1; {
		case from > to:
		case last >= 0 && ranges[last].To+1 == from:
			ranges[last].To = to
		default:
			ranges = append(ranges, seqset.Range{From: from, To: to})
		}
	}

	// Whatever was received between two unhandled events is handled.
	at = s.read
	var last *event[E]
	for e := s.first; e != nil; e = e.next {
		switch {
		case e.stored:
			continue
		case !s.lists:
			return e.before, ""
		case last == nil:
			at = e.before
		default:
			add(last.number+1, e.before.SequenceNumber())
		}

		// No range is left between the remaining events. With few keys, they can be tens of thousands.
		if e.number > s.lastHandled {
			last = s.last
			break
		}

		last = e
	}

	if last != nil {
		add(last.number+1, s.read.SequenceNumber())
	}

	// If the partition moves again before we have read to the end of the inherited list, the next owner would repeat the
	// rest of it. So that rest is passed on.
	for _, r := range s.ahead {
		add(max(r.From, s.read.SequenceNumber()+1), r.To)
	}

	list = seqset.Encode(at.SequenceNumber(), s.blocked(), ranges)
	s.listBytes = len(list)
	s.endedGrowth = 0

	return at, list
}

// IsListFull reports whether the list, when it was last measured, was so long that no call may add a range to it.
func (s *Scheduler[E]) IsListFull() bool { return s.listBytes >= fullList }

// IsListLong reports whether it was so long that slow keys count in full.
func (s *Scheduler[E]) IsListLong() bool { return s.listBytes > longList }

// waitsForList reports whether the list is full, and handling an event would add a range to it. The oldest event and
// those next to a range can still be handled, which is how the list shrinks again.
func (s *Scheduler[E]) waitsForList(e *event[E]) bool {
	hasRoom := !s.IsListFull() && s.listBytes+s.endedGrowth+s.runningGrowth < listBudget
	if hasRoom || e.prev == nil {
		return false
	}

	beforeNext := s.read
	if e.next != nil {
		beforeNext = e.next.before
	}

	followsRange := e.before.SequenceNumber() > e.prev.number
	precedesRange := beforeNext.SequenceNumber() > e.number
	return !followsRange && !precedesRange
}

// Oldest returns the first event that checkpoints do not cover, if there is one.
func (s *Scheduler[E]) Oldest() (data E, exists bool) {
	for e := s.first; e != nil; e = e.next {
		if !e.stored {
			return e.data, true
		}
	}

	return data, false
}

// blocked returns the number of events of failing keys, while other keys continue.
func (s *Scheduler[E]) blocked() (events int) {
	if s.config.Concurrency == 1 {
		return 0
	}

	for _, e := range s.failed {
		if e.blocksKey() {
			events += e.key.length
		}
	}

	return events
}

// Jump reports whether more than least upcoming events are already handled, and if so returns the sequence number after
// which a new reader can start. The last handled event is read again, because a checkpoint needs its offset.
func (s *Scheduler[E]) Jump(least int64) (after int64, isWorthwhile bool) {
	if len(s.ahead) == 0 {
		return 0, false
	}

	read := s.read.SequenceNumber()
	handled := s.ahead[0]
	isNext := handled.From <= read+1
	if !isNext || handled.To-read <= least {
		return 0, false
	}

	return handled.To - 1, true
}

// HandledAhead returns the events that are already handled, although they were not yet received. It may include some
// that were. The caller must not modify the result.
func (s *Scheduler[E]) HandledAhead() []seqset.Range { return s.ahead }
