package serve

import "sync"

// pool runs a session's calls. It reuses goroutines, because growing a new goroutine's stack takes as long as the rest
// of a short call.
type pool struct {
	idle    chan func()   // idle goroutines receive from it
	slots   chan struct{} // one element per goroutine
	calls   sync.WaitGroup
	running sync.WaitGroup
}

func newPool(limit int) *pool {
	return &pool{idle: make(chan func()), slots: make(chan struct{}, limit)}
}

// start starts a call. At the limit, it first waits for another call to return.
func (p *pool) start(call func()) {
	p.calls.Add(1)
	select {
	case p.idle <- call:
		return
	default:
	}

	select {
	case p.idle <- call:
	case p.slots <- struct{}{}:
		p.running.Go(func() {
			for ; call != nil; call = <-p.idle {
				call()
				p.calls.Done()
			}
		})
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
