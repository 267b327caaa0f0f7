package serve

import "sync"

// pool runs a connection's calls. It reuses goroutines, because growing a new goroutine's stack takes as long as the
// rest of a short call.
type pool struct {
	idle    chan func()    // idle goroutines receive from it
	slots   chan struct{}  // one element per goroutine
	calls   sync.WaitGroup // counts the calls that have not returned
	running sync.WaitGroup // counts the goroutines
}

func newPool(limit int) *pool {
	return &pool{idle: make(chan func()), slots: make(chan struct{}, limit)}
}

// start starts a call. At the limit, it first waits for another call to return.
func (p *pool) start(call func()) {
	p.calls.Add(1)

	// If a goroutine is idle and a slot is free, the select below chooses at random, and the pool would grow to its limit.
	select {
	case p.idle <- call:
		return
	default:
	}

	select {
	case p.idle <- call:
	case p.slots <- struct{}{}:
		p.running.Go(func() { p.work(call) })
	}
}

// work makes a call, and then those that it receives, until the pool is closed.
func (p *pool) work(first func()) {
	first()
	p.calls.Done()

	for call := range p.idle {
		call()
		p.calls.Done()
	}
}

// wait waits for all calls to return.
func (p *pool) wait() { p.calls.Wait() }

// close waits for all calls, and stops the goroutines.
func (p *pool) close() {
	p.wait()
	close(p.idle)
	p.running.Wait()
}
