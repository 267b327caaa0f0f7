package faultproxy

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// link is a connection through the proxy.
type link struct {
	pipes     [2]*pipe // by direction
	closed    chan struct{}
	closeOnce sync.Once
}

// pipe is one direction of a link. It buffers the chunks that it has not forwarded yet.
type pipe struct {
	from, to *net.TCPConn

	mu     sync.Mutex
	chunks []chunk
	notify chan struct{} // buffers one signal that chunks has grown
}

// chunk is the result of a read: either bytes or the final error.
type chunk struct {
	bytes []byte
	err   error
	read  time.Time
}

func newLink(client, server *net.TCPConn) *link {
	return &link{
		pipes: [2]*pipe{
			toServer: {from: client, to: server, notify: make(chan struct{}, 1)},
			toClient: {from: server, to: client, notify: make(chan struct{}, 1)},
		},
		closed: make(chan struct{}),
	}
}

// run forwards both directions until both have reached EOF or the link is reset.
func (l *link) run(current func() (faults, <-chan struct{})) {
	var writing, reading sync.WaitGroup
	for direction, p := range l.pipes {
		reading.Go(func() { p.read() })
		writing.Go(func() {
			if !p.write(direction, l.closed, current) {
				l.reset()
			}
		})
	}
	writing.Wait()
	l.reset()
	reading.Wait()
}

// reset resets both connections. If both directions have reached EOF, it only closes them.
func (l *link) reset() {
	l.closeOnce.Do(func() {
		close(l.closed)
		for _, p := range l.pipes {
			resetConn(p.from)
		}
	})
}

func resetConn(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // fails only if the connection is closed
	_ = conn.Close()
}

// holdsBytes reports whether a held direction has undelivered bytes.
func (l *link) holdsBytes(hold [2]bool) bool {
	for direction, p := range l.pipes {
		p.mu.Lock()
		waiting := len(p.chunks) > 0
		p.mu.Unlock()
		if waiting && hold[direction] {
			return true
		}
	}
	return false
}

func (p *pipe) read() {
	buffer := make([]byte, 64<<10)
	for {
		n, err := p.from.Read(buffer)
		if n > 0 {
			p.push(chunk{bytes: bytes.Clone(buffer[:n]), read: time.Now()})
		}
		if err != nil {
			p.push(chunk{err: err, read: time.Now()})
			return
		}
	}
}

func (p *pipe) push(c chunk) {
	p.mu.Lock()
	p.chunks = append(p.chunks, c)
	p.mu.Unlock()
	select {
	case p.notify <- struct{}{}:
	default:
	}
}

// write forwards chunks when they are due. It returns true at EOF, and false if the link failed.
func (p *pipe) write(direction int, ended <-chan struct{}, current func() (faults, <-chan struct{})) bool {
	var free time.Time // when the rate allows the next write
	for {
		p.mu.Lock()
		waiting := len(p.chunks) > 0
		var next chunk
		if waiting {
			next = p.chunks[0]
		}
		p.mu.Unlock()
		f, changed := current() // after reading the chunk, so that the fault applies to later chunks

		if !waiting || f.hold[direction] {
			select {
			case <-ended:
				return false
			case <-changed:
			case <-p.notify:
			}
			continue
		}
		due := next.read.Add(f.delay)
		if f.rate > 0 && free.After(due) {
			due = free
		}
		if wait := time.Until(due); wait > 0 {
			timer := time.NewTimer(wait)
			select {
			case <-ended:
				timer.Stop()
				return false
			case <-changed:
				timer.Stop()
			case <-timer.C:
			}
			continue
		}
		if next.err != nil {
			return errors.Is(next.err, io.EOF) && p.to.CloseWrite() == nil
		}
		if _, err := p.to.Write(next.bytes); err != nil {
			return false
		}
		if f.rate > 0 {
			free = time.Now().Add(time.Duration(len(next.bytes)) * time.Second / time.Duration(f.rate))
		}
		// Remove the chunk only now, so that holdsBytes includes it until it is written.
		p.mu.Lock()
		p.chunks = p.chunks[1:]
		p.mu.Unlock()
	}
}
