package schedule

import (
	"slices"
	"time"
)

// keyState is what the oldest event of a key is waiting for. Two functions change it: [Scheduler.take] to keyCalled or
// keyRetried, and [Scheduler.settle] to the others.
//
//	idle ──▶ ready ──▶ called ──▶ idle, ready or suspended
//	  └──▶ suspended ──▶ retried ──▶ idle, ready or suspended
type keyState uint8

const (
	keyIdle      keyState = iota // it has no events
	keyReady                     // its oldest event is waiting for a call
	keyCalled                    // its oldest events are in a call
	keySuspended                 // its oldest event has failed, and it is in Scheduler.suspended
	keyRetried                   // that event is in a call again
)

// key is the queue of the unhandled events with one key. An event stays in it until it is handled.
type key[E any] struct {
	name       string // empty unless it is in Scheduler.keys
	head, tail *event[E]

	length int
	inCall int // how many events at the head are in a call

	// Its shares of the scheduler's counters.
	held, excess int

	state keyState
}

func (k *key[E]) isFailing() bool { return k.state == keySuspended || k.state == keyRetried }

// blocksKey reports whether the event's key is waiting for its retry, or is being retried.
func (e *event[E]) blocksKey() bool { return e == e.key.head && e.key.isFailing() && !e.stored }

// enqueue appends an event to the queue of its key. isInList means that the checkpoint lists later events as handled.
func (s *Scheduler[E]) enqueue(e *event[E], name string, isInList bool) {
	k := s.keyOf(name)
	e.key = k
	k.length++

	if k.state == keyIdle {
		k.head = e
		k.tail = e
		s.activeKeys++
		s.settle(k)
		return
	}

	k.tail.nextOfKey = e
	k.tail = e
	if k.state == keyReady {
		s.ready++
	}

	// Suppose that this key has failed for long, has recovered, and the partition moves before it has caught up. The key
	// does not fail here, but up to the end of the checkpoint's list, all unhandled events are its own. If they counted
	// against the caller's limit, the other keys would get no events until this one has caught up.
	held := k.held
	if k.isFailing() || isInList {
		held++
	}

	s.hold(k, held)
}

// dequeue removes the oldest event of a key.
func (s *Scheduler[E]) dequeue(k *key[E]) {
	k.head = k.head.nextOfKey
	k.length--
	if k.head == nil {
		k.tail = nil
	}

	// The events of a key that has recovered stay held until its queue shrinks. If they all counted again after its
	// first success, reading would stop, and the other keys with it, until the key has caught up.
	s.hold(k, min(k.held, max(0, k.length-1)))
}

// hold sets how many events of a key are held because of a failure, and recounts how many of the others exceed its
// share. Its oldest event is neither, so that the number of keys is limited by how far the caller reads ahead.
func (s *Scheduler[E]) hold(k *key[E], events int) {
	// There is no other key that could pass.
	if s.config.Concurrency == 1 {
		return
	}

	s.held += events - k.held
	k.held = events

	excess := max(0, k.length-k.held-max(1, s.config.KeyShare))
	s.excess += excess - k.excess
	k.excess = excess
}

// settle decides what a key waits for next. The key must not be in a call, in s.passed or in s.suspended.
func (s *Scheduler[E]) settle(k *key[E]) {
	switch {
	case k.head == nil:
		k.state = keyIdle
		s.activeKeys--
		if k.name != "" {
			delete(s.keys, k.name)
		}

	case k.head.failure == nil:
		k.state = keyReady
		s.readyKeys++
		s.ready += k.length
		if s.cursor == nil || k.head.number < s.cursor.number {
			s.passed.push(k.head)
		}

	default:
		k.state = keySuspended
		s.hold(k, k.length-1)

		// Keys that are due at the same time take turns.
		at, _ := slices.BinarySearchFunc(s.suspended, k.head.failure.due, func(other *key[E], due time.Time) int {
			if other.head.failure.due.After(due) {
				return 1
			}

			return -1
		})

		s.suspended = slices.Insert(s.suspended, at, k)
	}
}

// oldestReady returns the oldest event of the keys that are ready, or nil.
//
// A cursor moves through the unhandled events, and never goes back. If it has passed an event because its key was busy
// or failing, that event goes into a heap when it becomes the head of a key that is ready. So the heap has only the
// few keys that have fallen behind the others, and each of them once.
func (s *Scheduler[E]) oldestReady() *event[E] {
	if len(s.passed) > 0 {
		return s.passed[0]
	}

	for s.cursor != nil && s.cursor.key.state != keyReady {
		s.cursor = s.cursor.next
	}

	return s.cursor
}

// popReady removes the key of the event that oldestReady has just returned from those that are ready. The caller must
// give it another state.
func (s *Scheduler[E]) popReady(e *event[E]) {
	if e == s.cursor {
		s.cursor = e.next
	} else {
		s.passed.pop()
	}

	s.readyKeys--
	s.ready -= e.key.length
}

// keyOf returns the key with a name, and creates it if necessary.
func (s *Scheduler[E]) keyOf(name string) *key[E] {
	switch {
	case s.config.Concurrency == 1:
		return &s.onlyKey
	case name == "":
		return new(key[E])
	}

	if k := s.keys[name]; k != nil {
		return k
	}

	if s.keys == nil {
		s.keys = make(map[string]*key[E])
	}

	k := &key[E]{name: name}
	s.keys[name] = k
	return k
}
