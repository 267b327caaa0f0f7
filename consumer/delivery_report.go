package consumer

import (
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/schedule"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// A delivery retries without returning, so the member learns of failures only from its reports. These determine what
// "tenure partition list" displays.

// observation is the state of the calls, as seen by one iteration of the loop. The loop makes it under d.mu, and passes
// it to the member after unlocking.
type observation struct {
	failure driver.FailureReport

	slow         driver.Timed // the oldest call if it is slow, and otherwise zero
	checkAgainAt time.Time    // when it will become slow, or a [Loop] overdue
	overdue      error        // ends the run of a [Loop] whose time is up
}

// slowCall is the call that the member is timing, in order to log and publish it. A timer for each call would be too
// expensive, so the member gets only the oldest call, and only once that is slow.
type slowCall struct {
	call       driver.Timed // zero if there is none
	stopTiming func()       // nil if there is none
}

// observe inspects the failed events and the oldest call, so that faster calls cannot hide a slow one. The caller holds
// d.mu.
func (d *delivery[T]) observe(now time.Time) observation {
	seen := observation{failure: d.describeFailure()}

	switch running := d.schedule.Running(); {
	case driver.IsCanceled(d.owned):
		// Interrupted calls return without telling the scheduler, so its oldest call may no longer be running. We keep
		// reporting the call that was already slow, and start timing no other.
		seen.slow = d.slow.call
	case d.ownership.receiver != nil:
		d.observeWindow(now, &seen)
	case len(running) > 0:
		d.observeOldest(running[0], now, &seen)
	}

	isFailing := seen.failure.Failures > 0 || !seen.failure.RetryAt.IsZero()

	// A single failure is not published. If it replaced the report of a slow key, that would be deleted and put again.
	isMinor := seen.failure.Failures <= 1 && seen.failure.RetryAt.IsZero() && seen.failure.Limit == ""
	if skew := d.describeSkew(now); skew.Limit != "" && isMinor {
		seen.failure = skew
	}

	d.failures.isReported = isFailing || !seen.slow.Began.IsZero()

	return seen
}

// describeFailure describes the failure that matters most to an operator. The caller holds d.mu.
func (d *delivery[T]) describeFailure() driver.FailureReport {
	// An event that cannot be decoded comes first, because all keys wait for it.
	if u := d.undecodable; u != nil && u.report.Failures > 0 {
		return u.report
	}

	// A failing event comes next, because an operator needs its number. The stream's errors are still in the log.
	failing := d.schedule.OldestFailing()
	if failing.Failures == 0 && (failing.RetryAt.IsZero() || d.failures.reading.Failures > 0) {
		return d.failures.reading
	}

	// If all keys wait, the operator needs the key that causes it. The oldest failure may be that of a rare key, while
	// another key has filled the buffer.
	var key string
	limit := d.limitReached()
	if limit != "" {
		failing = d.schedule.WorstFailing()
		key = failing.Event.Key
	}

	// A requested delay excuses the whole partition from alerts, so one key's delay must not hide an outage of the others.
	// A single failure does not count: it is not published, and the delay's record would be deleted and put again.
	if !failing.RetryAt.IsZero() {
		if other := d.schedule.OldestUnexcused(); other.Failures > 0 {
			failing = other
			limit = ""
			key = ""
		}
	}

	// An operator may skip the event that is named. If only batches have failed, it is probably a good one.
	if !failing.WasAlone && d.maxCall > 1 {
		failing.Event.Position = tenure.Position{}
	}

	return driver.FailureReport{
		Failures: failing.Failures,
		Err:      failing.Err,
		Event:    failing.Event.Position,
		RetryAt:  failing.RetryAt,
		Limit:    limit,
		Key:      key,
	}
}

// limitReached returns the limit that keeps other keys from passing the failing ones, or "". The caller holds d.mu.
func (d *delivery[T]) limitReached() groups.Limit {
	switch obstacle := d.schedule.Obstacle(); {
	case obstacle == schedule.FullList:
		return groups.LimitList
	case obstacle == schedule.NoObstacle:
		return ""

	// All buffered events belong to failing keys. That stops other keys only if their events cannot be read.
	case d.room() > 0:
		return ""
	case d.roomInShare() <= 0:
		return groups.LimitBufferBytes
	}

	return groups.LimitReadAhead
}

// crowdedAfter is how long a slow key must have held back reading before that is reported.
const crowdedAfter = 10 * time.Second

// describeSkew describes the limit at which a key that does not fail keeps the events of other keys from being read, if
// there is one. The caller holds d.mu.
func (d *delivery[T]) describeSkew(now time.Time) driver.FailureReport {
	// The key's calls keep freeing some room, which the filler then uses. So the state lasts until half of it is free.
	_, size := d.schedule.Usage()
	room := d.room()

	var limit groups.Limit
	switch {
	case !d.schedule.HasLongQueue():
	case size > d.share()/2:
		limit = groups.LimitBufferBytes
	case d.schedule.IsListLong() && room <= d.options.ReadAhead/2:
		limit = groups.LimitSkew
	}

	switch {
	case limit == "":
		d.failures.crowdedSince = time.Time{}
	case d.failures.crowdedSince.IsZero() && d.isSkewed() && !d.isWorthReading(room):
		d.failures.crowdedSince = now
	}

	since := d.failures.crowdedSince
	switch reported := d.ownership.reported; {
	case since.IsZero() || now.Sub(since) < crowdedAfter:
		return driver.FailureReport{}
	case reported.Limit != "" && reported.Failures == 0 && reported.RetryAt.IsZero():
		// Several keys may take turns at being the longest, and each change would cost a write.
		return reported
	}

	return driver.FailureReport{Limit: limit, Key: d.schedule.LongestKey()}
}

// observeOldest adds to seen whether the oldest call is slow. The caller holds d.mu.
func (d *delivery[T]) observeOldest(call *schedule.Call[Event[T]], now time.Time, seen *observation) {
	// From then on the member times the call, and the call's end wakes the loop.
	seen.checkAgainAt = call.Began.Add(driver.SlowAfter(d.options.DrainTimeout))
	if now.Before(seen.checkAgainAt) {
		return
	}

	// An operator may skip the event that is named, and any event of a batch may be the cause.
	seen.slow = driver.Timed{Began: call.Began}
	if len(call.Events) == 1 {
		seen.slow.Event = call.First().Position
	}
}

// setSlow replaces the call that the member is timing. The zero value stops the timing.
func (d *delivery[T]) setSlow(call driver.Timed) {
	if call == d.slow.call {
		return
	}

	if d.slow.stopTiming != nil {
		d.slow.stopTiming()
	}

	d.slow = slowCall{call: call}
	if !call.Began.IsZero() {
		d.slow.stopTiming = d.run.Time(call)
	}
}

// report passes changed failures to the member.
func (d *delivery[T]) report(failure driver.FailureReport) {
	if failure.Limit != d.ownership.reported.Limit {
		d.limitChanged(failure)
	}

	d.ownership.report(failure)
}

// limitChanged is called when a limit begins or ceases to stop all keys.
func (d *delivery[T]) limitChanged(failure driver.FailureReport) {
	// The limit may have ceased because other partitions have left, and this one's share of BufferBytes has grown. The
	// filler would sleep on until the next call ends, which may be a retry in an hour.
	if failure.Limit == "" {
		signal(d.roomFreed)
		return
	}

	why, remedy := failure.Limit.Explain()
	d.log.Warn("all keys wait for one key", zap.String("event_key", failure.Key), positionField(failure.Event),
		zap.String("reason", why), zap.String("remedy", remedy))
}
