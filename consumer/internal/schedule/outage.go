package schedule

import (
	"slices"
	"time"
)

// After several failed calls in a row, a dependency is assumed to be down, until a call succeeds. That is only a guess,
// so it changes the pace of retries and attempts, and forbids neither:
//
//   - The failing keys take turns, with at most one retry per RetryDelay, see [Scheduler.retryDue].
//   - If all keys have backed off further, one is still retried every 8 s. Once a call succeeds, so are the others.
//   - Only the oldest event uses attempts.
//
// A backoff of at most 8 s for every key would recover as quickly, but would multiply the failed calls.

const (
	// minFailures is the minimum number of consecutive failed calls before the machine or a dependency is suspected.
	minFailures = 5

	// probeInterval is the longest time without a retry during an outage, and so how long a partition can stay idle
	// afterwards. It allows 7.5 calls a minute.
	probeInterval = 8 * time.Second
)

// outageAfter returns the number of consecutive failed calls after which the events are unlikely to be the cause.
func (s *Scheduler[E]) outageAfter() int { return max(minFailures, s.config.Concurrency) }

// isDown reports whether a dependency is assumed to be down. That lasts until a call succeeds.
func (s *Scheduler[E]) isDown() bool { return s.inARow+s.inheritedInARow >= s.outageAfter() }

// usesAttempts reports whether an unmarked error counts against an event. In an outage, good events fail too, and must
// not all be skipped. The oldest still counts, or a partition with only bad events left would never get past them.
func (s *Scheduler[E]) usesAttempts(e *event[E]) bool { return !s.isDown() || e == s.oldestSkippable() }

// oldestSkippable returns the oldest failed event that further attempts can get out of the way, or nil.
func (s *Scheduler[E]) oldestSkippable() *event[E] {
	for _, e := range s.failed {
		if e.failure.isSkippable && e == e.key.head {
			return e
		}
	}

	return nil
}

// overdue returns the failed event that must not wait for its turn any longer, or nil.
func (s *Scheduler[E]) overdue(now time.Time) *event[E] {
	// In an outage, only one event can use an attempt. If 2,000 bad events all took turns, each of its attempts would take
	// half an hour.
	if s.isDown() {
		if e := s.oldestSkippable(); e != nil && now.Sub(e.failure.due) >= maxRetryDelay {
			return e
		}

		return nil
	}

	// Afterwards, 2,000 retries may be due, and the oldest event has the longest backoff. If it came last, it would hold
	// back the checkpoint all that time, and an operator would be told to skip it. It passes the others at most once a
	// minute, so it cannot starve them.
	at := slices.IndexFunc(s.failed, (*event[E]).blocksKey)
	if at < 0 {
		return nil
	}

	if f := s.failed[at].failure; f.due.After(now) || now.Sub(f.at) < maxRetryDelay {
		return nil
	}

	return s.failed[at]
}

// promoteOldest gives the next turn to the oldest failed event, if that is overdue.
func (s *Scheduler[E]) promoteOldest(now time.Time) {
	e := s.overdue(now)
	if e == nil {
		return
	}

	// The caller removes it again, before anything relies on the order.
	if at := slices.Index(s.suspended, e.key); at > 0 {
		copy(s.suspended[1:], s.suspended[:at])
		s.suspended[0] = e.key
	}
}

// planProbe brings a retry forward if none is due within probeInterval of the latest failure. One key shows as well as
// all of them whether the dependency is back, so the others keep their backoff.
func (s *Scheduler[E]) planProbe() {
	probeAt := s.failedAt.Add(probeInterval)

	for _, k := range s.suspended {
		f := k.head.failure
		if !f.due.After(probeAt) {
			return
		}

		if f.soonest.Before(f.due) {
			f.due = slices.MaxFunc([]time.Time{f.soonest, probeAt}, time.Time.Compare)
			s.sortSuspended()
			return
		}
	}
}

// endOutage brings all retries forward, so that the keys do not sit out backoffs of up to a minute. They are not due
// immediately: if 100 keys keep failing between the successes of others, each success would cause a burst of retries.
func (s *Scheduler[E]) endOutage() {
	for _, k := range s.suspended {
		k.head.failure.due = k.head.failure.soonest
	}

	s.sortSuspended()
}

func (s *Scheduler[E]) sortSuspended() {
	slices.SortStableFunc(s.suspended, func(a, b *key[E]) int { return a.head.failure.due.Compare(b.head.failure.due) })
}
