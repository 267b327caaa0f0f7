// Package schedule decides which events of a partition are handled next, and computes the partition's checkpoint. It
// has no goroutines, no clock and no I/O.
//
// Events with the same key are handled in order, by one call at a time, so they can overtake events with other keys.
// The checkpoint's position stays before the first unhandled event, and a list records which later events are handled.
//
// The scheduler keeps only unhandled events. Each is in two linked lists: that of the partition, from which checkpoints
// are computed, and that of its key. The search for the next call passes each event only once, so a call costs the
// same however many events wait behind a failing key. The scheduler's memory is proportional to the events that it has
// now, whatever its backlog was before.
//
// A failure never holds back the first call for another key, because only that call can tell many failing keys from a
// dead dependency. So the buffer limits the number of first calls, and only retries are limited in rate.
//
// The events behind a failing key stay in memory. Dropping them and reading them again later would need a second
// reader, which an event hub does not allow, and would make keys a part of the wire format.
package schedule

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Config configures a scheduler.
type Config struct {
	// Concurrency is the maximum number of concurrent calls. With 1, all events are treated as having the same key.
	Concurrency int

	// Wait is how long an event may wait for a batch to fill.
	Wait time.Duration

	// RetryDelay is the delay before an event's first retry.
	RetryDelay time.Duration

	// Skips is set if events are skipped after a number of attempts.
	Skips bool

	// KeyShare is how many events of a key that has not failed count against the read-ahead, see [Scheduler.Held].
	KeyShare int

	// Pool recycles events, because allocating each one doubles the CPU time of a batch. Unlike a free list, the garbage
	// collector empties it. Schedulers should share one, because it needs memory for each CPU. Defaults to a new pool.
	Pool *sync.Pool
}

// Header is what the scheduler knows about an event.
type Header struct {
	// Position must have a sequence number.
	Position tenure.Position

	// Key is empty if the event can be handled in any order.
	Key string

	Size int64
}

// event is an event that is not handled yet.
type event[E any] struct {
	data     E
	number   int64
	before   tenure.Position // the last position before this event
	size     int64
	received time.Time
	stored   bool // covered by checkpoints, although its call has not ended

	key *key[E]

	failure *failure // nil if the event has not failed
	maxCall int      // halved by each failure, or 0; see [Scheduler.largestCall]

	prev, next *event[E] // all unhandled events, in order
	nextOfKey  *event[E]
}

// Call is one call of the handler.
type Call[E any] struct {
	// Events are in order. The scheduler does not use the slice again, so the handler may keep or modify it.
	Events []E

	Began time.Time

	// Attempts and Stalled describe the earlier failures of the first event. If either is set, the call has no other
	// event.
	Attempts int
	Stalled  bool

	retry  bool
	growth int // its part of Scheduler.runningGrowth
	events []*event[E]

	// Inline storage, so that a call with one event needs no further allocation.
	one     [1]*event[E]
	oneData [1]E
}

// First returns the call's first event. The call must not have ended.
func (c *Call[E]) First() E { return c.events[0].data }

// Scheduler holds the state of one partition during one run of its handler. It is not safe for concurrent use.
type Scheduler[E any] struct {
	config Config

	// read is the last position received, and initially the checkpoint's.
	read tenure.Position

	// What the checkpoint says about the events that were not received again yet.
	ahead     []seqset.Range
	inherited []record.Retry

	lists     bool // checkpoints may need a list
	listBytes int  // the size of the latest one

	// How many bytes the calls may add to it: those that have ended since, and those that have not.
	endedGrowth, runningGrowth int

	omitsRetries bool // see OmitsRetries

	// lastHandled is at least the highest number between two unhandled events that a list must have.
	lastHandled int64

	// The unhandled events, including those in calls.
	first, last *event[E]
	count       int
	peak        int // the largest count since the last [Scheduler.shrink]
	size        int64
	held        int         // see Held
	excess      int         // likewise
	failed      []*event[E] // those with a failure, in order

	// The queues of the keys, see key.go.
	keys       map[string]*key[E] // those with events; may be nil
	onlyKey    key[E]             // used with a concurrency of 1
	activeKeys int                // those with events, including one for each event without a key

	// The keys that wait for a first call, and those that wait for a retry.
	ready     int // the events of the keys that are ready
	readyKeys int
	suspended []*key[E] // by the time when their retry is due

	// See oldestReady.
	cursor *event[E]
	passed heap[E]

	following heap[E]   // while a call is filled: the next event of each key that it has
	fillBy    time.Time // when the next batch stops waiting for more events

	// The calls that have not ended.
	running     []*Call[E]
	inCalls     int       // events
	retrying    int       // calls
	lastRetried bool      // the latest call was a retry
	retriedAt   time.Time // when the latest retry began

	// Failed calls since the last success: in this run, and as far as the checkpoint shows, in earlier ones.
	inARow, inheritedInARow int
	failedAt                time.Time // when the latest one ended

	// recovered counts the events with a maxCall that have succeeded since a failure last lowered one.
	recovered int
}

// New returns a scheduler.
func New[E any](config Config) *Scheduler[E] {
	if config.Pool == nil {
		config.Pool = new(sync.Pool)
	}

	return &Scheduler[E]{config: config}
}

// Resume sets the position after which events will be received. It has their generation, even if it is zero. handled
// lists the later events that are already handled, and failed those that have failed in earlier runs. No event must
// have been received.
func (s *Scheduler[E]) Resume(after tenure.Position, handled []seqset.Range, failed []record.Retry) {
	s.read = after
	s.ahead = handled
	s.lists = s.config.Concurrency > 1 || len(handled) > 0
	s.listBytes = len(seqset.Encode(after.SequenceNumber(), 0, handled))

	s.inherit(failed)
}

// Receive adds the next event of the partition, unless it is already handled.
func (s *Scheduler[E]) Receive(data E, h Header, now time.Time) {
	number := h.Position.SequenceNumber()
	if !s.read.HasSequenceNumber() || len(s.ahead) > 0 {
		s.advanceTo(number)
	}

	// If the checkpoint lists the event as handled, it only advances the position.
	isInList := len(s.ahead) > 0
	if isInList && s.ahead[0].From <= number {
		s.read = h.Position
		return
	}

	// Events are not allocated in bulk, because one that waits for hours would pin the whole block.
	e, _ := s.config.Pool.Get().(*event[E])
	if e == nil {
		e = new(event[E])
	}

	e.data = data
	e.number = number
	e.before = s.read
	e.size = h.Size
	e.received = now

	s.read = h.Position
	s.link(e)
	if len(s.inherited) > 0 {
		s.restoreFailure(e, now)
	}

	s.enqueue(e, h.Key, isInList)
}

// advanceTo makes s.read the checkpoint's position for as long as the event with the given number, which is about to be
// received, is the first unhandled one.
func (s *Scheduler[E]) advanceTo(number int64) {
	generation := s.read.Generation()

	// Reading has started without a checkpoint, or at an offset. A list needs a sequence number to count from.
	if !s.read.HasSequenceNumber() {
		s.read = tenure.At(number - 1).WithOffset(s.read.Offset()).WithGeneration(generation)
	}

	for len(s.ahead) > 0 && s.ahead[0].To < number {
		// The reader has passed this handled range without its last events, because they no longer exist. If the range
		// adjoins the position, the position moves to its end, so that the checkpoint keeps covering it.
		handled := s.ahead[0]
		read := s.read.SequenceNumber()
		if handled.From <= read+1 && handled.To > read {
			s.read = tenure.At(handled.To).WithGeneration(generation)
		}

		s.ahead = s.ahead[1:]
	}
}

// EndPage sets the position after the events that were received so far. Any others up to it count as handled.
func (s *Scheduler[E]) EndPage(at tenure.Position) { s.read = at }

// Succeeded ends a call whose events are handled.
func (s *Scheduler[E]) Succeeded(c *Call[E]) {
	if s.isDown() {
		s.endOutage()
	}

	s.inARow = 0
	s.inheritedInARow = 0

	for _, e := range c.events {
		s.recovered += min(e.maxCall, 1)
	}

	s.Store(c)
	s.End(c)
}

// Store makes all later checkpoints cover the events of a call. Their keys wait until the call ends.
func (s *Scheduler[E]) Store(c *Call[E]) {
	for _, e := range c.events {
		e.stored = true
		s.lastHandled = max(s.lastHandled, e.number)
	}
}

// End ends a call. Its events wait for another one, unless they were stored.
func (s *Scheduler[E]) End(c *Call[E]) {
	at := slices.Index(s.running, c)
	s.running = slices.Delete(s.running, at, at+1)
	s.inCalls -= len(c.events)
	if c.retry {
		s.retrying--
	}

	// A key is settled with its last event in the call. An event that is not stored stays at the head of its key, so the
	// key's later events cannot pass it.
	for _, e := range c.events {
		k := e.key
		if e.stored {
			s.dequeue(k)
		}

		k.inCall--
		if k.inCall == 0 {
			s.settle(k)
		}

		if e.stored {
			s.unlink(e)
		}
	}

	s.countGrowth(c)
	if s.isDown() {
		s.planProbe()
	}

	// Waiting until three quarters of the events are gone keeps the cost of copying constant per event.
	// We cannot wait until all are gone, because one failing event can stay for hours.
	if s.count <= s.peak/4 {
		s.shrink()
	}
}

// shrink replaces the map and the slices with copies that fit, because they never shrink by themselves. Without it, an
// idle partition would keep what its largest backlog needed.
func (s *Scheduler[E]) shrink() {
	keys := s.keys
	s.keys = nil
	if len(keys) > 0 {
		s.keys = make(map[string]*key[E], len(keys)) // maps.Clone would keep the capacity.
		maps.Copy(s.keys, keys)
	}

	s.failed = slices.Clone(s.failed)
	s.suspended = slices.Clone(s.suspended)
	s.passed = slices.Clone(s.passed)
	s.running = slices.Clone(s.running)
	s.following = nil

	// The checkpoint's list can be far longer than the buffer, and must not be copied after every few events.
	if len(s.ahead) <= s.peak {
		s.ahead = slices.Clone(s.ahead)
	}

	s.peak = s.count
}

// link appends an event to the list of unhandled ones.
func (s *Scheduler[E]) link(e *event[E]) {
	e.prev = s.last
	e.next = nil
	if s.last == nil {
		s.first = e
	} else {
		s.last.next = e
		if before := e.before.SequenceNumber(); before > s.last.number {
			s.lastHandled = before
		}
	}

	s.last = e
	if s.cursor == nil {
		s.cursor = e
	}

	s.count++
	s.peak = max(s.peak, s.count)
	s.size += e.size
}

// unlink removes an event from the list of unhandled ones, and recycles it.
func (s *Scheduler[E]) unlink(e *event[E]) {
	if e.prev == nil {
		s.first = e.next
	} else {
		e.prev.next = e.next
	}

	if e.next == nil {
		s.last = e.prev
	} else {
		e.next.prev = e.prev
	}

	if s.cursor == e {
		s.cursor = e.next
	}

	s.count--
	s.size -= e.size
	if e.failure != nil {
		s.forgetFailure(e)
	}

	*e = event[E]{}
	s.config.Pool.Put(e)
}

// Usage returns the number and the size of the events that are not handled, including those in calls.
func (s *Scheduler[E]) Usage() (events int, size int64) { return s.count, s.size }

// Held returns how many of the unhandled events have piled up behind a failing event, or exceed their key's share.
// Reading more events is still useful, because other keys can pass them.
func (s *Scheduler[E]) Held() int {
	// Each event that passes a long queue can add a range to the list. If a key with half of the traffic were merely
	// slow, it would fill the list, which every checkpoint repeats.
	if s.IsListLong() {
		return s.held
	}

	return s.held + s.excess
}

// Keys returns the number of keys with unhandled events. Each event without a key counts as one.
func (s *Scheduler[E]) Keys() int { return s.activeKeys }

// Ready returns the number of events that are ready for a call, and the number in running calls.
func (s *Scheduler[E]) Ready() (ready, inCalls int) { return s.ready, s.inCalls }

// Running returns the calls that have not ended, oldest first.
func (s *Scheduler[E]) Running() []*Call[E] { return s.running }

// IsBusy reports whether a call is running that is not a retry.
func (s *Scheduler[E]) IsBusy() bool { return len(s.running) > s.retrying }
