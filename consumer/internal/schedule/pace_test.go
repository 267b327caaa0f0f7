package schedule

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

// pace checks the rules about the pace of retries for one owner of [TestScheduler_RandomHistories]. It sees only the
// calls and their results. The figures are those of docs/go/failures.md, not the scheduler's constants.
type pace struct {
	history *history
	config  Config

	waiting map[int64]*failedEvent // the first event of each key that waits for a retry
	splits  map[int64]int          // the size of an event's latest batch that must be split, since the last success
	retries map[*Call[entry]]bool  // in progress

	inARow              int // failed calls, except batches whose halves are tried immediately
	failedAt, retriedAt time.Time
}

// failedEvent is the latest failure of an event.
type failedEvent struct {
	class retry.Class
	at    time.Time

	backoff   time.Duration // it doubles with each call in which the event is alone
	notBefore time.Time
	mayProbe  bool // its error neither leads to a skip, nor has requested a delay
}

func newPace(h *history, config Config) *pace {
	return &pace{
		history: h, config: config, waiting: make(map[int64]*failedEvent), splits: make(map[int64]int),
		retries: make(map[*Call[entry]]bool),
	}
}

func (p *pace) isInOutage() bool { return p.inARow >= max(5, p.config.Concurrency) }

// began checks a call that starts.
func (p *pace) began(c *Call[entry]) {
	p.failedBatchesAreHalved(c)

	if failed := p.waiting[c.Events[0].seq]; failed != nil {
		p.retriesBackOff(c, failed)
		p.retriesLeaveCallsToOthers(c)
		p.outagesSpaceRetries(c)

		p.retries[c] = true
		p.retriedAt = p.history.now
	}
}

// ended records a call whose events need no further one.
func (p *pace) ended(c *Call[entry]) {
	delete(p.retries, c)
	for _, e := range c.Events {
		delete(p.waiting, e.seq)
	}
}

func (p *pace) succeeded(c *Call[entry]) {
	p.ended(c)
	p.inARow = 0
	clear(p.splits)
}

// failed records a failed call, and checks the result of CountFailure.
func (p *pace) failed(c *Call[entry], err error, attempts int) {
	class, requested := retry.ClassOf(err)
	heads := p.headsOf(c)
	isAlone := len(c.Events) == 1
	delete(p.retries, c)

	if class == retry.Counted && attempts > 0 {
		p.outagesCountOnlyOldest(c)
	}

	// A batch of one key may stay whole after a transient error.
	if len(heads) > 1 || class != retry.Transient {
		for _, e := range c.Events {
			p.splits[e.seq] = len(c.Events)
		}
	}

	// The halves are tried immediately.
	if !isAlone && class != retry.Transient {
		return
	}

	p.inARow++
	p.failedAt = p.history.now

	for _, e := range heads {
		p.wait(e, class, requested, isAlone)
	}
}

// headsOf returns the first event of each key in a call.
func (p *pace) headsOf(c *Call[entry]) (heads []entry) {
	for _, e := range c.Events {
		precedes := func(head entry) bool { return p.config.Concurrency == 1 || (e.key != "" && head.key == e.key) }
		if !slices.ContainsFunc(heads, precedes) {
			heads = append(heads, e)
		}
	}

	return heads
}

// wait records when an event may be retried.
func (p *pace) wait(e entry, class retry.Class, requested time.Duration, isAlone bool) {
	if p.waiting[e.seq] == nil {
		p.waiting[e.seq] = new(failedEvent)
	}

	failed := p.waiting[e.seq]
	failed.class = class
	failed.at = p.history.now
	failed.mayProbe = requested == 0 && (class == retry.Transient || !p.config.Skips)

	delay := p.config.RetryDelay
	if isAlone {
		failed.backoff = max(delay, min(2*failed.backoff, time.Minute))
		delay = failed.backoff
	}

	switch {
	case requested > 0:
		delay = requested
	case failed.mayProbe:
		delay = min(delay, 8*time.Second)
	}

	failed.notBefore = failed.at.Add(delay)
}

// Retries wait for the RetryDelay, which doubles up to a minute. An outage shortens it to 8 s, but not for failures
// that lead to a skip.
func (p *pace) retriesBackOff(c *Call[entry], failed *failedEvent) {
	if early := failed.notBefore.Sub(p.history.now); early > 0 {
		p.history.failf("%v is retried %v early", c.Events, early)
	}
}

// Retries use at most half of the calls.
func (p *pace) retriesLeaveCallsToOthers(c *Call[entry]) {
	if len(p.retries) >= max(1, p.config.Concurrency/2) {
		p.history.failf("%v is retried during %d other retries", c.Events, len(p.retries))
	}
}

// In an outage, the failing keys share one retry per RetryDelay.
func (p *pace) outagesSpaceRetries(c *Call[entry]) {
	mustTakeTurn := p.isInOutage() && len(p.waiting) > 1 && len(p.retries) == 0
	if waited := p.history.now.Sub(p.retriedAt); mustTakeTurn && waited < p.config.RetryDelay {
		p.history.failf("%v is retried only %v after the last retry", c.Events, waited)
	}
}

// Until a call succeeds, the events of a failed batch come in calls of at most half its size.
func (p *pace) failedBatchesAreHalved(c *Call[entry]) {
	for _, e := range c.Events {
		if size := p.splits[e.seq]; size > 0 && len(c.Events) > (size+1)/2 {
			p.history.failf("the call has %v, after %d has failed in a batch of %d", c.Events, e.seq, size)
		}
	}
}

// In an outage, an unmarked error uses an attempt only if no older event fails in the same way.
func (p *pace) outagesCountOnlyOldest(c *Call[entry]) {
	for seq, failed := range p.waiting {
		if p.isInOutage() && seq < c.Events[0].seq && failed.class == retry.Counted {
			p.history.failf("%v uses an attempt although %d fails", c.Events, seq)
		}
	}
}

// An idle scheduler retries each event within a minute, and in an outage one of them every 8 s. This is called if it
// has no call in progress, and starts none. due is when it wants to be asked again.
func (p *pace) retriesAreTimely(due time.Time) {
	now := p.history.now
	if now.Sub(p.retriedAt) < p.config.RetryDelay {
		return
	}

	for seq, failed := range p.waiting {
		isProbeDue := p.isInOutage() && failed.mayProbe && now.Sub(p.failedAt) > 8*time.Second
		if isProbeDue || due.IsZero() || due.Sub(failed.at) > time.Minute {
			p.history.failf("%d is not retried, %v after its failure", seq, now.Sub(failed.at))
		}
	}
}
