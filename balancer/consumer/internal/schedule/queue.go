package schedule

// queue is a priority queue that returns the oldest event first. An event can be in one queue at a time.
//
// Most events are pushed as they are received, and so in order. These go to a linked list, which costs the same at any
// length. Only the others go to a heap.
type queue[E any] struct {
	first, last *event[E] // linked by nextInQueue
	heap        []heapEntry[E]
	length      int
}

// heapEntry repeats the event's number, so that comparisons do not have to load events.
type heapEntry[E any] struct {
	number int64
	event  *event[E]
}

// peek returns the oldest event, or nil.
func (q *queue[E]) peek() *event[E] {
	if len(q.heap) > 0 && (q.first == nil || q.heap[0].number < q.first.number) {
		return q.heap[0].event
	}

	return q.first
}

func (q *queue[E]) push(e *event[E]) {
	q.length++
	e.nextInQueue = nil

	switch {
	case q.first == nil:
		q.first = e
		q.last = e
	case q.last.number < e.number:
		q.last.nextInQueue = e
		q.last = e
	default:
		q.pushHeap(heapEntry[E]{e.number, e})
	}
}

// pop removes the oldest event, which must exist.
func (q *queue[E]) pop() {
	q.length--

	if q.peek() == q.first {
		q.first = q.first.nextInQueue
	} else {
		q.popHeap()
	}
}

func (q *queue[E]) clear() { *q = queue[E]{heap: q.heap[:0]} }

// pushHeap and popHeap are those of container/heap, whose interface would cost an allocation for each entry.
func (q *queue[E]) pushHeap(entry heapEntry[E]) {
	q.heap = append(q.heap, entry)

	at := len(q.heap) - 1
	for at > 0 {
		parent := (at - 1) / 2
		if q.heap[parent].number < entry.number {
			break
		}

		q.heap[at] = q.heap[parent]
		at = parent
	}
	q.heap[at] = entry
}

func (q *queue[E]) popHeap() {
	size := len(q.heap) - 1
	heap := q.heap
	entry := heap[size]
	q.heap = heap[:size]

	at := 0
	for child := 1; child < size; child = 2*at + 1 {
		if child+1 < size && heap[child+1].number < heap[child].number {
			child++
		}
		if entry.number < heap[child].number {
			break
		}

		heap[at] = heap[child]
		at = child
	}
	heap[at] = entry
}
