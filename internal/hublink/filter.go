package hublink

import (
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
)

// Filter removes the events that Event Hubs sends on a link although they precede the requested position.
type Filter struct {
	Start azeventhubs.StartPosition // of the link

	// The last event that has passed. The time is zero before the first.
	lastNumber int64
	lastTime   time.Time
}

// Apply returns the requested events, in the same array, and how many it has removed because of their number.
func (f *Filter) Apply(events []*azeventhubs.ReceivedEventData) (kept []*azeventhubs.ReceivedEventData, old int) {
	kept = events[:0]

	for _, event := range events {
		switch {
		case event.EnqueuedTime == nil:
			kept = append(kept, event)
		case f.isOld(event):
			old++
		case !f.isEarly(event):
			kept = append(kept, event)
			f.lastNumber = event.SequenceNumber
			f.lastTime = *event.EnqueuedTime
		}
	}

	clear(events[len(kept):])
	return kept, old
}

// HasPassed reports whether the link has delivered a requested event.
func (f *Filter) HasPassed() bool { return !f.lastTime.IsZero() }

// isOld reports whether the event precedes the sequence number at which the link was attached.
//
// All events of a quiet partition but the last one expire. Its idle link is detached, and the SDK reattaches it after
// that event's number. Event Hubs may then begin with expired events that it has not yet deleted. The consumer would
// see the numbers go back, and pause the partition.
func (f *Filter) isOld(event *azeventhubs.ReceivedEventData) bool {
	if !f.HasPassed() {
		return f.Start.SequenceNumber != nil && event.SequenceNumber <= *f.Start.SequenceNumber
	}

	// After a forced failover, a new event may have an old number. That must pause the partition, and not get lost.
	//
	// The enqueued time decides, because with geo-replication, offsets are opaque.
	return event.SequenceNumber <= f.lastNumber && !event.EnqueuedTime.After(f.lastTime)
}

// isEarly reports whether the event precedes the link's start time. A hub may start a link at its end if that time is
// still to come, and then send the events that arrive until then.
func (f *Filter) isEarly(event *azeventhubs.ReceivedEventData) bool {
	at := f.Start.EnqueuedTime
	return at != nil && !f.HasPassed() && event.EnqueuedTime.Before(at.Truncate(time.Millisecond))
}
