package consumer

import "time"

// behind returns the lag in seconds, as a function for [driver.Health].SetBehind.
func (d *delivery[T]) behind() (_ time.Duration, isKnown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if published, exists := d.oldestTime(); exists {
		return ageOf(published)
	}

	// The buffer is empty. The partition has caught up, or its handler is faster than its reader.
	switch now := time.Now(); {
	case d.buffer.lastTime.IsZero():
		return 0, false
	case d.isIdle(now):
		return 0, true
	default:
		// The next event, if there is one, is about as late as the last one was. That holds only while the reader works.
		return max(0, d.buffer.lastReadAt.Sub(d.buffer.lastTime)), now.Sub(d.buffer.lastReadAt) <= blockedAfter
	}
}

// oldestTime returns the Time of the oldest event that is read and not handled. The caller holds d.mu.
func (d *delivery[T]) oldestTime() (_ time.Time, exists bool) {
	switch buffered, isBuffered := d.schedule.Oldest(); {
	case d.window.size() > 0:
		return d.window.times[0].time, true
	case isBuffered:
		return buffered.Time, true
	case d.undecodable != nil:
		return d.undecodable.event.Time, true
	}

	return time.Time{}, false
}

// leaveBehind lets the oldest event keep aging while the partition waits for a restart. The member keeps that function
// for long, so it must not refer to the delivery and its buffer.
func (d *delivery[T]) leaveBehind() {
	d.mu.Lock()
	published, _ := d.oldestTime()
	d.mu.Unlock()

	d.run.SetBehind(func() (time.Duration, bool) { return ageOf(published) })
}

// ageOf returns the age of an event. It is not negative, even if the broker's clock is ahead.
func ageOf(published time.Time) (_ time.Duration, isKnown bool) {
	return max(0, time.Since(published)), !published.IsZero()
}
