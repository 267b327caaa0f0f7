package schedule

// heap is a binary heap that returns the oldest event first. The interface of container/heap would cost an indirect
// call for each comparison.
type heap[E any] []*event[E]

// peek returns the oldest event, or nil.
func (h *heap[E]) peek() *event[E] {
	if len(*h) == 0 {
		return nil
	}

	return (*h)[0]
}

func (h *heap[E]) push(e *event[E]) {
	*h = append(*h, e)
	events := *h

	// Sift the new event up from the end.
	at := len(events) - 1
	for at > 0 {
		parent := (at - 1) / 2
		if events[parent].number < e.number {
			break
		}

		events[at] = events[parent]
		at = parent
	}

	events[at] = e
}

// pop removes the oldest event, which must exist.
func (h *heap[E]) pop() {
	events := *h
	size := len(events) - 1
	last := events[size]
	*h = events[:size]

	// Sift the last event down from the root.
	at := 0
	for 2*at+1 < size {
		child := 2*at + 1
		if child+1 < size && events[child+1].number < events[child].number {
			child++
		}

		if last.number < events[child].number {
			break
		}

		events[at] = events[child]
		at = child
	}

	events[at] = last
}
