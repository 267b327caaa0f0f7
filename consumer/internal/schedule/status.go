package schedule

import (
	"cmp"
	"math"
	"time"
)

// Failing describes an event that has failed. The zero value means that there is none.
type Failing[E any] struct {
	Event E

	// WasAlone is set if Err is from a call with no other event. Otherwise any event of the batch may be the cause.
	WasAlone bool

	// Failures counts the failed calls in this run, and Err is the error of the latest. Both are zero if the event only
	// waits for a delay that it has inherited.
	Failures int
	Err      error

	// RetryAt is the end of the delay that the handler has requested, or zero.
	RetryAt time.Time
}

func (e *event[E]) describe() Failing[E] {
	failing := Failing[E]{Event: e.data, WasAlone: e.failure.wasAlone, Failures: e.failure.count, Err: e.failure.err}
	if e.failure.isDelayed {
		failing.RetryAt = e.failure.due
	}

	return failing
}

// OldestFailing returns the oldest event that has failed alone in this run, or else in a batch, or else the oldest with
// an inherited delay.
func (s *Scheduler[E]) OldestFailing() Failing[E] {
	var inBatch, delayed *event[E]
	for _, e := range s.failed {
		switch f := e.failure; {
		case e.stored:
		case f.count > 0 && f.wasAlone:
			return e.describe()
		case f.count > 0:
			inBatch = cmp.Or(inBatch, e)
		case f.isDelayed:
			delayed = cmp.Or(delayed, e)
		}
	}

	if e := cmp.Or(inBatch, delayed); e != nil {
		return e.describe()
	}

	return Failing[E]{}
}

// OldestUnexcused returns the oldest event that has failed repeatedly, and whose handler has not requested a delay.
func (s *Scheduler[E]) OldestUnexcused() Failing[E] {
	for _, e := range s.failed {
		if f := e.failure; !e.stored && !f.isDelayed && f.count > 1 {
			return e.describe()
		}
	}

	return Failing[E]{}
}

// MostFailures returns how often an unhandled event has failed, at most. Those whose delay was requested do not count.
// A call that ignores its deadline is the last one of its run, so it counts as any number.
func (s *Scheduler[E]) MostFailures() (most int) {
	for _, e := range s.failed {
		switch f := e.failure; {
		case e.stored || f.isDelayed:
		case f.stalled:
			return math.MaxInt
		default:
			most = max(most, f.count, f.attempts)
		}
	}

	return most
}

// IsDelayed reports whether there are events, and all their keys wait for a delay that the handler has requested. A key
// that is being retried still counts if the request came in this run, or short delays would be missed.
func (s *Scheduler[E]) IsDelayed(now time.Time) bool {
	delayed := 0
	for _, e := range s.failed {
		f := e.failure
		if e.blocksKey() && f.isDelayed && (f.count > 0 || f.due.After(now)) {
			delayed += e.key.length
		}
	}

	return delayed > 0 && delayed == s.count
}

// HasLongQueue reports whether a key that has not failed has more events than its share.
func (s *Scheduler[E]) HasLongQueue() bool { return s.excess > 0 }

// LongestKey returns the name of the key with the most events.
func (s *Scheduler[E]) LongestKey() string {
	longest := new(key[E])
	for _, k := range s.keys {
		if cmp.Or(cmp.Compare(k.length, longest.length), cmp.Compare(longest.name, k.name)) > 0 {
			longest = k
		}
	}

	return longest.name
}

// WorstFailing returns the failing event that has the most events behind it, or the oldest of several.
func (s *Scheduler[E]) WorstFailing() Failing[E] {
	var worst *event[E]
	for _, e := range s.failed {
		isFailing := !e.stored && (e.failure.count > 0 || e.failure.isDelayed)
		if isFailing && (worst == nil || e.key.length > worst.key.length) {
			worst = e
		}
	}

	if worst == nil {
		return Failing[E]{}
	}

	return worst.describe()
}

// Obstacle is the reason why a scheduler with failing keys makes no calls for other keys.
type Obstacle int

// The obstacles.
const (
	NoObstacle    Obstacle = iota // no key is failing, or other keys are being handled
	NoOtherEvents                 // all events that were received belong to failing keys
	FullList                      // see [Scheduler.IsListFull]
)

// Obstacle returns what keeps other keys from passing the failing ones.
func (s *Scheduler[E]) Obstacle() Obstacle {
	hasFailingKeys := len(s.failed) > 0 && s.config.Concurrency > 1
	if !hasFailingKeys || s.IsBusy() {
		return NoObstacle
	}

	switch next := s.oldestReady(); {
	case next == nil:
		return NoOtherEvents
	case s.waitsForList(next):
		return FullList
	}

	return NoObstacle
}
