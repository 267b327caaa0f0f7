package etcdsim

import (
	"cmp"
	"container/heap"
	"time"
)

// eventQueue is a min-heap of events, ordered by time. A single goroutine runs them, so simultaneous events have a
// defined order and messages need no goroutines.
type eventQueue []*event

type event struct {
	at    time.Duration // since etcd started
	order uint64        // breaks ties between simultaneous events
	run   func()
}

func (a *eventQueue) Len() int { return len(*a) }
func (a *eventQueue) Less(i, j int) bool {
	one, other := (*a)[i], (*a)[j]
	return cmp.Or(cmp.Compare(one.at, other.at), cmp.Compare(one.order, other.order)) < 0
}
func (a *eventQueue) Swap(i, j int) { (*a)[i], (*a)[j] = (*a)[j], (*a)[i] }
func (a *eventQueue) Push(x any)    { *a = append(*a, x.(*event)) } //nolint:forcetypeassert // Only events are pushed.

func (a *eventQueue) Pop() any {
	last := len(*a) - 1
	next := (*a)[last]
	(*a)[last] = nil
	*a = (*a)[:last]
	return next
}

func (e *Etcd) now() time.Duration { return time.Since(e.started) }

// after schedules run to be called after d. The caller must hold mu, and run is called with mu held.
func (e *Etcd) after(d time.Duration, run func()) {
	e.scheduled++
	e.schedule(&event{at: e.now() + d, order: e.scheduled, run: run})
}

func (e *Etcd) schedule(next *event) {
	heap.Push(&e.queue, next)
	if e.queue[0].order == next.order {
		e.timer.Reset(next.at - e.now())
	}
}

// run runs the events that are due, until etcd is closed.
func (e *Etcd) run() {
	for {
		select {
		case <-e.timer.C:
		case <-e.stopped:
			return
		}
		e.mu.Lock()
		for len(e.queue) > 0 && e.queue[0].at <= e.now() {
			heap.Pop(&e.queue).(*event).run() //nolint:forcetypeassert // See Push.
		}
		if len(e.queue) > 0 {
			e.timer.Reset(e.queue[0].at - e.now())
		}
		e.mu.Unlock()
	}
}
