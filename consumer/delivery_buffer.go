package consumer

import (
	"math"
	"time"

	"github.com/tenure-go/tenure"
)

// The buffer is the unhandled events in the scheduler. Two limits decide how many more the filler may read: twice
// ReadAhead, and the partition's share of BufferBytes.

// bufferState is what the filler has read. delivery.mu guards it.
type bufferState struct {
	eventSize int64 // estimated from recent events; 0 until the first one
	accounted int64 // the delivery's part of Consumer.buffered

	lastEvent tenure.Position // of the latest event, or where reading started; the next Event.Gap counts from here

	// The Time of the latest event, and when it was read.
	lastTime, lastReadAt time.Time

	// highest is the highest number of the origin, and of the events that were dropped behind an undecodable one.
	highest int64

	readErr error // why the filler has stopped; it fails the delivery once the buffered events are handled
}

// share returns the partition's share of BufferBytes. Partitions that are about to start count too. Otherwise the first
// one of an assignment would fill the whole buffer, the second one another half, and so on.
func (d *delivery[T]) share() int64 {
	return d.options.BufferBytes / max(1, d.consumer.owning.Load(), d.run.Assigned())
}

// account adds the change in the size of the buffer to the consumer's sum, and returns that. The caller holds d.mu.
func (d *delivery[T]) account() (sum int64) {
	_, size := d.schedule.Usage()
	if d.isClosed() {
		size = 0
	}

	sum = d.consumer.buffered.Add(size - d.buffer.accounted)
	d.buffer.accounted = size
	return sum
}

// countedEvents returns the number of buffered events that count against ReadAhead. Those behind a failing event do
// not, nor do those beyond their key's share. Otherwise a busy key that fails or is slow would soon stop the filler,
// and with it all other keys. The caller holds d.mu.
func (d *delivery[T]) countedEvents() int {
	events, _ := d.schedule.Usage()
	return events - d.schedule.Held()
}

// room returns how many more events to request. It returns at least 1 if the buffer is empty. The caller holds d.mu.
func (d *delivery[T]) room() int {
	// Events may be huge, so the first read asks for one to find out.
	if d.buffer.eventSize == 0 {
		return 1
	}

	// One read requests up to ReadAhead events, and up to twice as many are buffered. 2*ReadAhead could overflow.
	readAhead := d.options.ReadAhead
	byCount := readAhead + min(0, readAhead-d.countedEvents())

	// The keys' shares can add up to more than that, because a slow batch has several keys, and failing ones come on top.
	// An idle call still gets its own share, unless there are too many keys.
	if d.options.Concurrency > 1 && d.hasIdleCall() && !d.schedule.IsListLong() {
		byKeys := readAhead + min(0, readAhead-d.schedule.Keys())
		byCount = max(byCount, min(byKeys, max(1, readAhead/d.options.Concurrency)))
	}

	room := int(min(int64(byCount), d.roomInShare()))

	// If an event is larger than the share, or other partitions have used up the sum, we would never read again.
	if events, _ := d.schedule.Usage(); events == 0 {
		return max(room, 1)
	}

	return max(room, 0)
}

// isWorthReading reports whether there is enough room to justify a read. The caller holds d.mu.
func (d *delivery[T]) isWorthReading(room int) bool {
	// With a full buffer and a slow handler, each call frees room for one event, and each event would cost a read. So we
	// wait for more room while a call is running. A retry does not count, because it may fail again and free none.
	// A [Loop] is always expected to come back for more.
	enough := 1
	if d.schedule.IsBusy() || d.ownership.receiver != nil {
		inShare := d.share() / max(d.buffer.eventSize, 1)
		enough = int(min(int64(d.countedEvents()), int64(d.options.ReadAhead), inShare) / 4)
	}

	switch {
	case d.isSkewed():
		// The calls of long queues free no room that counts. All that is left may be the share of one idle call.
		enough = min(enough, d.options.ReadAhead/d.options.Concurrency)
	case d.hasIdleCall():
		// The running calls may take minutes, and the next event may be of another key.
		enough = 1
	}

	return room >= max(enough, 1)
}

// hasIdleCall reports whether another call could start, but has no event. The caller holds d.mu.
func (d *delivery[T]) hasIdleCall() bool {
	ready, _ := d.schedule.Ready()
	return ready == 0 && len(d.schedule.Running()) < d.options.Concurrency
}

// isSkewed reports whether a call is idle, while a key that has not failed has a long queue. The caller holds d.mu.
func (d *delivery[T]) isSkewed() bool { return d.schedule.HasLongQueue() && d.hasIdleCall() }

// roomInShare estimates how many more events fit in the partition's share of BufferBytes, from the size of recent ones.
// An event must have been received. The caller holds d.mu.
func (d *delivery[T]) roomInShare() int64 {
	_, size := d.schedule.Usage()
	free := d.share() - size

	// Partitions keep their events when their shares shrink. If the consumer gains partitions one by one, faster than it
	// handles their events, the shares alone would not bound the sum. The margin of one half lets new partitions work
	// normally while an old one is stuck with a full buffer.
	limit := min(d.options.BufferBytes, math.MaxInt64/2)
	free = min(free, limit+limit/2-d.account())

	// Any free byte permits a read. After one large event the estimate is too high, and only a read can correct it.
	return (free + d.buffer.eventSize - 1) / d.buffer.eventSize
}
