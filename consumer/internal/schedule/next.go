package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Next returns the next call, with at most the given number of events, or nil if no call can start now. While fewer
// than enough events are ready, it lets the batch fill, see [Config].Wait.
func (s *Scheduler[E]) Next(now time.Time, limit, enough int) *Call[E] {
	concurrency := s.config.Concurrency
	if len(s.running) >= concurrency || limit <= 0 {
		return nil
	}

	mayRetry := s.mayRetry(now)
	if !mayRetry && s.ready == 0 {
		return nil
	}

	// Retries alternate with first calls, so that neither can starve the other.
	c := &Call[E]{Began: now}
	if !mayRetry || s.lastRetried {
		s.takeOldest(c, limit, enough)
	}

	if len(c.events) == 0 && s.mayRetry(now) {
		s.takeRetry(c, limit)
	}

	if len(c.events) == 0 {
		return nil
	}

	s.lastRetried = c.retry
	s.running = append(s.running, c)
	s.inCalls += len(c.events)

	// The handler gets copies, because the scheduler recycles its events.
	c.Events = c.oneData[:]
	if len(c.events) > 1 {
		c.Events = make([]E, len(c.events))
	}

	for i, e := range c.events {
		c.Events[i] = e.data
	}

	return c
}

// Withdraw undoes [Scheduler.Next] for a call that has not started.
func (s *Scheduler[E]) Withdraw(c *Call[E]) {
	s.End(c)

	// Retries alternate with first calls. If a withdrawn retry counted, the caller would get a first call once it is
	// admitted, and the retry might be the one that is withdrawn every time. Nor has it used its turn during an outage.
	s.lastRetried = !c.retry
	if c.retry {
		s.retriedAt = time.Time{}
	}
}

// Due returns the next time after now at which [Scheduler.Next] may return a call without any other change, or the zero
// time if there is none.
func (s *Scheduler[E]) Due(now time.Time) (due time.Time) {
	if s.fillBy.After(now) {
		due = s.fillBy
	}

	if len(s.suspended) > 0 {
		retry := s.retryDue()
		isEarlier := due.IsZero() || retry.Before(due)
		if retry.After(now) && isEarlier {
			due = retry
		}
	}

	return due
}

// takeOldest fills a call with the oldest events of the keys that are ready. That keeps the checkpoint's position
// advancing, and its list short.
//
// Batches are not filled while other calls are idle. That would save calls, but the scheduler cannot know whether
// batching saves time, and if it does not, latency grows a hundredfold. A program that wants few calls lowers its
// concurrency.
func (s *Scheduler[E]) takeOldest(c *Call[E], limit, enough int) {
	keys := 1
	if limit > 1 {
		// The idle calls share the events and keys that are ready, so that one call does not take them all.
		idle := s.config.Concurrency - len(s.running)
		limit = min(limit, (s.ready+idle-1)/idle)
		keys = (s.readyKeys + idle - 1) / idle

		// The running calls will need keys too. With 20 keys and 16 calls, the only idle call would take all 5 that are
		// ready. Each of the others would then find only its own key, and soon empty its queue, while those 5 fell behind.
		keys = min(keys, max(1, s.activeKeys/s.config.Concurrency))

		s.following = s.following[:0]
	}

	for len(c.events) < limit {
		e := s.oldestFor(c, keys > 0)
		if e == nil || !s.mayJoin(c, e) {
			return
		}

		if len(c.events) == 0 && s.ready < enough && s.waitsForMore(e, c.Began) {
			return
		}

		// The event either adds its key to the call, or follows an event that the call already has.
		if e.key.state == keyReady {
			s.popReady(e)
			keys--
		} else {
			s.following.pop()
		}

		limit = s.take(c, e, limit)
		if e.nextOfKey != nil && len(c.events) < limit {
			s.following.push(e.nextOfKey)
		}
	}
}

// oldestFor returns the oldest event that follows one in the call or, if the call may get another key, begins a key
// that is ready. It returns nil if there is none.
func (s *Scheduler[E]) oldestFor(c *Call[E], mayAddKey bool) *event[E] {
	if len(c.events) == 0 {
		return s.oldestReady()
	}

	oldest := s.following.peek()
	if !mayAddKey {
		return oldest
	}

	ready := s.oldestReady()
	if ready == nil {
		return oldest
	}

	if oldest == nil || ready.number < oldest.number {
		return ready
	}

	return oldest
}

// largestCall returns the maximum size of a call with an event. Each failure halves it, so a bad event ends up alone.
// But if other events that have failed now succeed, the cause was probably an outage. So the calls grow again, to 1, 1,
// 2, 4 and so on events, until the next failure.
func (s *Scheduler[E]) largestCall(e *event[E]) int {
	switch f := e.failure; {
	case f != nil && (f.attempts > 0 || f.stalled):
		return 1
	case e.maxCall == 0:
		return math.MaxInt
	}

	return max(e.maxCall, s.recovered)
}

// mayJoin reports whether an event may be added to a call, other than as the event that the call retries.
func (s *Scheduler[E]) mayJoin(c *Call[E], e *event[E]) bool {
	if e.failure != nil || len(c.events) >= s.largestCall(e) {
		return false
	}

	if !s.waitsForList(e) {
		return true
	}

	// The list is full. But an event that directly follows the call's last one only extends that event's range.
	return c.endsBefore(e)
}

// endsBefore reports whether an event directly follows the call's last one.
func (c *Call[E]) endsBefore(e *event[E]) bool {
	return len(c.events) > 0 && e.prev == c.events[len(c.events)-1]
}

// waitsForMore reports whether a batch that starts with e should keep waiting to fill.
func (s *Scheduler[E]) waitsForMore(e *event[E], now time.Time) bool {
	s.fillBy = e.received.Add(s.config.Wait)

	// The halves of a split batch are tried immediately.
	return e.maxCall == 0 && now.Before(s.fillBy)
}

// mayRetry reports whether a retry can start. Failing keys get at most half of the calls, because each retry may run
// into a timeout.
func (s *Scheduler[E]) mayRetry(now time.Time) bool {
	if len(s.suspended) == 0 {
		return false
	}

	return s.retrying < max(1, s.config.Concurrency/2) && !s.retryDue().After(now)
}

// retryDue returns when the next retry may start. A key must be suspended.
func (s *Scheduler[E]) retryDue() time.Time {
	due := s.suspended[0].head.failure.due

	// If a dependency is down, each of 2,000 keys would call it after 1 s, 2 s, and so on. One call shows as well
	// whether it is back, so the keys take turns.
	if s.isDown() && len(s.suspended) > 1 {
		if turn := s.retriedAt.Add(s.config.RetryDelay); turn.After(due) {
			return turn
		}
	}

	return due
}

// takeRetry fills a call with the keys whose retries are due, earliest first. At least one must be.
func (s *Scheduler[E]) takeRetry(c *Call[E], limit int) {
	s.promoteOldest(c.Began)
	s.retrying++
	s.retriedAt = c.Began

	first := s.suspended[0].head.failure
	c.retry = true
	c.Attempts = first.attempts
	c.Stalled = first.stalled

	// If each retry had one key, an outage would turn a batch of 100 keys into 100 calls.
	for len(s.suspended) > 0 {
		e := s.suspended[0].head
		if e.failure.due.After(c.Began) || len(c.events) >= min(limit, s.largestCall(e)) {
			break
		}

		s.suspended[0] = nil
		s.suspended = s.suspended[1:]

		limit = s.take(c, e, limit)
		for e = e.nextOfKey; e != nil && len(c.events) < limit && s.mayJoin(c, e); e = e.nextOfKey {
			limit = s.take(c, e, limit)
		}
	}

	slices.SortFunc(c.events, func(a, b *event[E]) int { return cmp.Compare(a.number, b.number) })
}

// take adds an event to a call, and returns the call's new maximum size.
func (s *Scheduler[E]) take(c *Call[E], e *event[E], limit int) int {
	limit = min(limit, s.largestCall(e), s.count)

	// The first event decides where the call stores its events. A call of one needs no allocation.
	switch {
	case c.events != nil:
	case limit > 1:
		c.events = make([]*event[E], 0, limit)
	default:
		c.events = c.one[:0]
	}

	// With a single key, no event passes another, so none adds a range.
	if s.config.Concurrency > 1 && !c.endsBefore(e) {
		growth := rangeBytes(e)
		c.growth += growth
		s.runningGrowth += growth
	}

	c.events = append(c.events, e)

	e.key.inCall++
	e.key.state = keyCalled
	if c.retry {
		e.key.state = keyRetried
	}

	return limit
}
