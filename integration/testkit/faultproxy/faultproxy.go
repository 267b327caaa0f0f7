// Package faultproxy simulates network faults between clients and one address: silence, delays, low bandwidth, resets,
// refused connections, and late delivery.
//
// It is for Tenure's own tests, and is not a supported API.
package faultproxy

import (
	"net"
	"sync"
	"testing"
	"time"
)

// Held selects what happens to the bytes that the proxy held back when a fault is healed.
type Held int

const (
	// DeliverHeld delivers them late.
	DeliverHeld Held = iota

	// DropHeld drops them, and resets the connections that lost bytes.
	DropHeld
)

// Proxy forwards TCP connections to one address. Its methods are safe for concurrent use.
type Proxy struct {
	tb       testing.TB
	listener *net.TCPListener
	running  sync.WaitGroup

	mu      sync.Mutex
	target  string
	faults  faults
	changed chan struct{} // closed and replaced when faults change
	links   map[*link]struct{}
	closed  bool
}

// faults are the current faults.
type faults struct {
	hold  [2]bool // by direction
	delay time.Duration
	rate  int // bytes per second; 0 means unlimited
	reset bool
}

// The directions of a connection.
const (
	toServer = iota
	toClient
)

// New starts a proxy for target (host and port), and closes it when the test ends.
func New(tb testing.TB, target string) *Proxy {
	tb.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		tb.Fatalf("faultproxy: listen: %v", err)
	}
	p := &Proxy{
		tb: tb, listener: listener, target: target,
		changed: make(chan struct{}), links: map[*link]struct{}{},
	}
	p.running.Go(p.accept)
	tb.Cleanup(p.Close)
	return p
}

// Addr returns the host and port of the proxy.
func (p *Proxy) Addr() string {
	return p.listener.Addr().String()
}

// SetTarget changes the target of new connections.
func (p *Proxy) SetTarget(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
}

// Silence holds all bytes in both directions. Connections stay open, and the proxy accepts new ones.
func (p *Proxy) Silence() {
	p.change(func(f *faults) { f.hold = [2]bool{true, true} })
}

// CutToServer holds the bytes that clients send.
func (p *Proxy) CutToServer() {
	p.change(func(f *faults) { f.hold[toServer] = true })
}

// CutToClient holds the bytes that the server sends.
func (p *Proxy) CutToClient() {
	p.change(func(f *faults) { f.hold[toClient] = true })
}

// HealToClient reverts CutToClient and delivers the held bytes. Other faults continue.
func (p *Proxy) HealToClient() {
	p.change(func(f *faults) { f.hold[toClient] = false })
}

// Delay delays every byte by d in each direction. It does not limit the bandwidth.
func (p *Proxy) Delay(d time.Duration) {
	p.change(func(f *faults) { f.delay = d })
}

// Throttle limits each connection to rate bytes per second in each direction.
func (p *Proxy) Throttle(rate int) {
	p.change(func(f *faults) { f.rate = rate })
}

// Reset resets all connections.
func (p *Proxy) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.reset()
	}
}

// Cut resets all connections, and resets new ones as soon as they are accepted.
func (p *Proxy) Cut() {
	p.change(func(f *faults) { f.reset = true })
	p.Reset()
}

// Heal clears all faults.
func (p *Proxy) Heal(held Held) {
	p.change(func(f *faults) {
		if held == DropHeld {
			for l := range p.links {
				if l.holdsBytes(f.hold) {
					l.reset()
				}
			}
		}
		*f = faults{}
	})
}

// Close stops the proxy, resets all connections, and waits for its goroutines. Calling it again has no effect.
func (p *Proxy) Close() {
	p.change(func(*faults) {
		p.closed = true
		for l := range p.links {
			l.reset()
		}
	})
	_ = p.listener.Close()
	p.running.Wait()
}

func (p *Proxy) change(apply func(*faults)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	apply(&p.faults)
	close(p.changed)
	p.changed = make(chan struct{})
}

// currentFaults returns the current faults, and a channel that is closed when they change.
func (p *Proxy) currentFaults() (faults, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults, p.changed
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.AcceptTCP()
		if err != nil {
			return // closed
		}
		p.running.Go(func() { p.connect(client) })
	}
}

// connect forwards a connection until it is closed.
func (p *Proxy) connect(client *net.TCPConn) {
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	server, err := dial(target)
	if err != nil {
		resetConn(client)
		return
	}
	l := newLink(client, server)
	p.mu.Lock()
	if p.closed || p.faults.reset {
		p.mu.Unlock()
		l.reset()
		return
	}
	p.links[l] = struct{}{}
	p.mu.Unlock()
	l.run(p.currentFaults)
	p.mu.Lock()
	delete(p.links, l)
	p.mu.Unlock()
}

func dial(target string) (*net.TCPConn, error) {
	addr, err := net.ResolveTCPAddr("tcp", target)
	if err != nil {
		return nil, err
	}
	return net.DialTCP("tcp", nil, addr)
}
