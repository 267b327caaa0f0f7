package timelimit

import (
	"sync"
	"time"
)

// Calls runs calls that can block forever, such as writes to a full pipe. It drops new ones while one is blocked.
type Calls struct {
	timeout time.Duration
	resumed func(dropped int)

	mu      sync.Mutex
	blocked int // calls that have exceeded the timeout
	dropped int
}

// NewCalls returns a Calls whose callers wait at most timeout. If calls were dropped, resumed receives their number
// once all blocked calls have returned.
func NewCalls(timeout time.Duration, resumed func(dropped int)) *Calls {
	return &Calls{timeout: timeout, resumed: resumed}
}

// steps divides the timeout into ticks. With a single timer, a pause or CPU starvation of the whole process would make
// a healthy call time out. A ticker drops the ticks that it has missed, so a pause uses up at most one.
const steps = 10

// Do runs call and waits until it returns or times out. After a timeout, call keeps running, so it must not use
// anything that the caller modifies afterwards.
func (c *Calls) Do(call func()) {
	if c.dropIfBlocked() {
		return
	}

	running := &runningCall{returned: make(chan struct{})}
	go func() {
		call()

		if dropped := c.noteReturn(running); dropped > 0 {
			c.resumed(dropped)
		}
	}()

	step := time.NewTicker(c.timeout / steps)
	defer step.Stop()

	for range steps {
		select {
		case <-running.returned:
			return
		case <-step.C:
		}
	}

	c.noteTimeout(running)
}

// runningCall is a call that Do has started. Its fields are changed under the mutex of [Calls].
type runningCall struct {
	returned  chan struct{}
	isBlocked bool // it has timed out, and is counted in blocked
}

// dropIfBlocked counts a new call as dropped if an earlier one is blocked, and reports whether it did.
func (c *Calls) dropIfBlocked() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.blocked == 0 {
		return false
	}

	c.dropped++
	return true
}

// noteTimeout counts a call as blocked.
func (c *Calls) noteTimeout(call *runningCall) {
	c.mu.Lock()
	defer c.mu.Unlock()

	select {
	case <-call.returned:
		// It has returned since the last tick. If it were counted now, nothing would ever take it off the count, and all
		// later calls would be dropped.
	default:
		call.isBlocked = true
		c.blocked++
	}
}

// noteReturn records that a call has returned. If no call is blocked any more, it returns how many were dropped.
func (c *Calls) noteReturn(call *runningCall) (dropped int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	close(call.returned)
	if call.isBlocked {
		c.blocked--
	}

	if c.blocked > 0 {
		return 0
	}

	dropped = c.dropped
	c.dropped = 0
	return dropped
}
