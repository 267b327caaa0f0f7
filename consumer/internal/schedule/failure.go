package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// wholeRetries is how often a batch of one key is retried as it is after a transient error.
	wholeRetries = 3

	maxRetryDelay = time.Minute
)

// failure describes the failed calls of one event.
type failure struct {
	count int       // failed calls in this run
	waits int       // those of them that have split no batch, and so have doubled the delay
	err   error     // the latest error, nil if the event has failed only in earlier runs
	at    time.Time // when err was returned
	due   time.Time // when the next retry is due

	// soonest is how far due may be brought forward, during an outage and at its end. See outage.go.
	soonest time.Time

	wasAlone    bool // the call of err had no other event
	isSkippable bool // if the latest failure repeats, attempts can lead to a skip
	wasRefused  bool // err says why the event was not skipped

	// Checkpoints carry these to the next run.
	attempts  int  // failed calls with only this event and a non-transient error
	isDelayed bool // the handler has requested the due time
	stalled   bool // the latest call with this event ignored its deadline
}

// CountFailure records a failed call, and must be called before [Scheduler.End]. A batch is split. The halves can run
// immediately after a non-transient error. Otherwise the call's keys wait for a retry.
//
// If the call counts as an attempt of its only event, CountFailure returns the number of attempts so far, and otherwise
// 0. A transient error never counts, and a permanent one always does. For others, see [Scheduler.usesAttempts].
func (s *Scheduler[E]) CountFailure(c *Call[E], err error, now time.Time) (attempts int) {
	class, delay := retry.ClassOf(err)
	isAlone := len(c.events) == 1

	// Any event of a batch may be the cause, so none is charged.
	isSplit := !isAlone && (class != retry.Transient || !c.staysWhole(delay))
	if isSplit || isAlone {
		s.halve(c)
	}

	if isSplit && class != retry.Transient {
		return 0
	}

	// The first event of each key gets a time for its retry. End then suspends the key.
	for _, e := range c.events {
		// The key's other events wait behind this one.
		if e != e.key.head {
			continue
		}

		f := s.failureOf(e)
		f.count++
		f.at = now
		f.stalled = false
		f.wasAlone = isAlone
		f.isSkippable = class != retry.Transient

		if class == retry.Permanent || (class == retry.Counted && s.usesAttempts(e)) {
			f.attempts++
			attempts = f.attempts
		}

		// The caller is about to try the skip again. Until it has, the reason for the last refusal tells an operator more.
		if !f.wasRefused || attempts == 0 {
			f.err = err
		}

		f.wasRefused = false

		// A batch of 100 is split seven times. If each split doubled the delay, its bad event would be found after minutes.
		failures := 1
		if !isSplit {
			f.waits++
			failures = max(f.waits, f.attempts)
		}

		usual, shortest := s.Delays(err, failures)
		f.isDelayed = delay > 0
		f.due = now.Add(usual)
		f.soonest = now.Add(shortest)
	}

	s.failedAt = now
	s.inARow++
	return attempts
}

// staysWhole reports whether a batch is retried as it is after a transient error. If it has only one key, splitting it
// would free no other, and would make a rate limit worse. But it may also be too large, so it is split in the end,
// unless the handler keeps requesting a delay.
func (c *Call[E]) staysWhole(delay time.Duration) bool {
	first := c.events[0]
	hasOneKey := first.key.inCall == len(c.events)
	isEarly := first.failure == nil || first.failure.count < wholeRetries

	return hasOneKey && (delay > 0 || isEarly)
}

// halve limits the next calls with the events of a failed one to half its size, or half their earlier limit.
func (s *Scheduler[E]) halve(c *Call[E]) {
	s.recovered = 0

	size := len(c.events)
	for _, e := range c.events {
		e.maxCall = (min(size, cmp.Or(e.maxCall, size)) + 1) / 2
	}
}

// CountStall records that a call has ignored its deadline, which ends the run. The call may never return, so this
// cannot wait for its error. The next run tries the events of a batch one by one.
func (s *Scheduler[E]) CountStall(c *Call[E]) {
	for _, e := range c.events {
		f := s.failureOf(e)
		f.stalled = true
		f.isSkippable = true
	}

	if e := c.events[0]; len(c.events) == 1 && s.usesAttempts(e) {
		e.failure.attempts++
	}
}

// NotSkipped replaces the error of a call's only event with one that says why it was not skipped. delay postpones its
// retry, if that would be earlier. If the obstacle is the event's own, younger events do not wait for its skip.
func (s *Scheduler[E]) NotSkipped(c *Call[E], err error, isOwn bool, delay time.Duration, now time.Time) {
	f := c.events[0].failure
	f.err = err
	f.wasRefused = true
	f.isSkippable = !isOwn

	if due := now.Add(delay); due.After(f.due) && delay > 0 {
		f.due = due
		f.soonest = due
		f.isDelayed = true
	}
}

// Delays returns the delay after a number of failures of one event, and how far an outage may shorten it.
func (s *Scheduler[E]) Delays(latest error, failures int) (usual, shortest time.Duration) {
	class, requested := retry.ClassOf(latest)
	if requested > 0 {
		return requested, requested
	}

	usual = s.config.RetryDelay
	for i := 1; i < failures && usual < maxRetryDelay; i++ {
		usual = min(2*usual, maxRetryDelay)
	}

	// If the delay of failures that count were shortened too, an outage would use up the attempts of good events sooner.
	if class == retry.Permanent || (class == retry.Counted && s.config.Skips) {
		return usual, usual
	}

	return usual, min(usual, max(probeInterval, s.config.RetryDelay))
}

// failureOf returns the failure of an event, and creates it if necessary.
func (s *Scheduler[E]) failureOf(e *event[E]) *failure {
	if e.failure == nil {
		e.failure = new(failure)
		s.failed = slices.Insert(s.failed, s.indexInFailed(e), e)
	}

	return e.failure
}

func (s *Scheduler[E]) forgetFailure(e *event[E]) {
	at := s.indexInFailed(e)
	s.failed = slices.Delete(s.failed, at, at+1)
}

// indexInFailed returns where an event is, or would be, in s.failed.
func (s *Scheduler[E]) indexInFailed(e *event[E]) int {
	at, _ := slices.BinarySearchFunc(s.failed, e.number, func(other *event[E], number int64) int {
		return cmp.Compare(other.number, number)
	})

	return at
}
