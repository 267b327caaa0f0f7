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

// steps divides the timeout into ticks, so that a pause or CPU starvation of the whole process uses up at most one.
const steps = 10

// Do runs call and waits until it returns or times out. After a timeout, call keeps running, so it must not use
// anything that the caller modifies afterwards.
func (c *Calls) Do(call func()) {
	c.mu.Lock()
	if c.blocked > 0 {
		c.dropped++
		c.mu.Unlock()
		return
	}

	c.mu.Unlock()
	returned, late := make(chan struct{}), false // mu protects late
	go func() {
		call()
		c.mu.Lock()
		close(returned)
		if late {
			c.blocked--
		}

		dropped := c.dropped
		if c.blocked > 0 {
			dropped = 0
		} else {
			c.dropped = 0
		}

		c.mu.Unlock()
		if dropped > 0 {
			c.resumed(dropped)
		}
	}()

	step := time.NewTicker(c.timeout / steps)
	defer step.Stop()

	for range steps {
		select {
		case <-returned:
			return
		case <-step.C:
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	select {
	case <-returned:
	default:
		late = true
		c.blocked++
	}
}
