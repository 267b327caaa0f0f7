package etcdsim

import (
	"context"
	"math"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Direction is a direction of a link.
type Direction int

// The directions of a link.
const (
	ToServer Direction = iota
	ToClient
)

// Link is the network between a client and etcd.
type Link struct {
	etcd *Etcd

	// Etcd.mu guards these fields.
	cuts                [2]bool
	delay               time.Duration
	refused             bool
	isObserver          bool
	silentWatches       bool     // Watches receive no events.
	reachesFormerLeader bool     // Lease renewals go to the former leader, while there is one.
	held                []*event // deliveries that Cut is holding back

	connection *connection   // the most recent connection, which may be closed
	connectErr error         // result of the latest connection attempt
	backoff    time.Duration // delay after the next failed attempt
	closed     bool          // The client was closed.
	changed    chan struct{} // closed and replaced when a connection attempt completes
}

// Cut holds all messages in one direction.
func (l *Link) Cut(d Direction) { l.change(func() { l.cuts[d] = true }) }

// Delay adds a delay to every message in both directions.
func (l *Link) Delay(d time.Duration) { l.change(func() { l.delay = d }) }

// SilenceWatches drops all watch events. Other traffic is unaffected.
func (l *Link) SilenceWatches() { l.change(func() { l.silentWatches = true }) }

// Heal clears all faults and delivers the held messages.
func (l *Link) Heal() {
	l.change(func() {
		l.cuts, l.delay, l.refused, l.silentWatches = [2]bool{}, 0, false, false
		for _, arrival := range l.held {
			l.etcd.schedule(arrival)
		}
		l.held = nil
	})
}

// Reset resets the connection. Messages to etcd still arrive up to a random moment.
func (l *Link) Reset() { l.change(l.reset) }

// Refuse resets the connection and refuses new ones.
func (l *Link) Refuse() {
	l.change(func() {
		l.refused = true
		l.reset()
	})
}

// Outages returns the ways in which etcd becomes unreachable, by name. Each outage ends after an hour, so that a call
// that waits for etcd fails its test instead of hanging.
func Outages() map[string]func(testing.TB, *Link) {
	forAnHour := func(begin func(*Link)) func(testing.TB, *Link) {
		return func(tb testing.TB, l *Link) {
			tb.Helper()
			begin(l)
			end := time.AfterFunc(time.Hour, l.Heal)
			tb.Cleanup(func() {
				end.Stop()
				l.Heal()
			})
		}
	}

	return map[string]func(testing.TB, *Link){
		"refused":        forAnHour((*Link).Refuse),
		"requests lost":  forAnHour(func(l *Link) { l.Cut(ToServer) }),
		"responses lost": forAnHour(func(l *Link) { l.Cut(ToClient) }),
	}
}

func (l *Link) reset() {
	if c := l.connection; c.err == nil {
		c.lostAfter = l.etcd.now() + l.etcd.randomBelow(l.delay+maxDelay)
		c.end(status.Error(codes.Unavailable, "error reading from server: connection reset by peer"))
	}
}

func (l *Link) change(apply func()) {
	l.etcd.mu.Lock()
	defer l.etcd.mu.Unlock()
	apply()
}

// The range of message delays on a healthy link.
const (
	minDelay = 100 * time.Microsecond
	maxDelay = 500 * time.Microsecond
)

// forever is later than every event.
const forever = time.Duration(math.MaxInt64)

// gRPC's connection parameters, as clients in the simulation would set them.
const (
	connectTimeout = 2 * time.Second
	minBackoff     = 100 * time.Millisecond
	maxBackoff     = time.Second

	// The client sends a ping when it has received nothing for pingInterval, gRPC's minimum.
	pingInterval = 10 * time.Second
	pingTimeout  = 2 * time.Second
)

// connection carries messages. Those in the same direction arrive in order.
type connection struct {
	link         *Link
	ready        bool
	arrivals     [2]time.Duration // arrival time of the last message sent, by direction
	lastReceived time.Duration    // when the client last heard from etcd
	lostAfter    time.Duration    // Messages that would reach etcd later are lost.
	err          error            // why the connection was closed for the client; nil while it is open
	ended        chan struct{}
}

// send sends a message and calls arrive on delivery. The caller must hold Etcd.mu, and arrive is called with it held.
func (c *connection) send(d Direction, arrive func()) {
	l, e := c.link, c.link.etcd
	if c.err != nil {
		return
	}
	e.scheduled++
	c.arrivals[d] = max(c.arrivals[d], e.now()+l.delay+minDelay+e.randomBelow(maxDelay-minDelay))
	arrival := &event{at: c.arrivals[d], order: e.scheduled}
	arrival.run = func() {
		switch {
		case l.cuts[d]:
			l.held = append(l.held, arrival)
		case d == ToClient && c.err == nil:
			c.lastReceived = e.now()
			arrive()
		case d == ToServer && arrival.at <= c.lostAfter:
			arrive()
		}
	}
	e.schedule(arrival)
}

// end closes the client's side of the connection. Messages to etcd may still arrive.
func (c *connection) end(err error) {
	c.err = err
	close(c.ended)
	switch l := c.link; {
	case l.closed:
		l.notify()
	case c.ready:
		l.connect()
	default:
		l.connectErr = err
		l.connectLater()
	}
}

// connect opens a connection. It is ready when etcd has responded.
func (l *Link) connect() {
	c := &connection{link: l, lostAfter: forever, ended: make(chan struct{})}
	l.connection = c
	if l.refused || (l.etcd.isDown && !l.isObserver) {
		c.end(status.Error(codes.Unavailable, "connection refused"))
		return
	}
	c.send(ToServer, func() {
		c.send(ToClient, func() {
			c.ready, l.connectErr, l.backoff = true, nil, minBackoff
			l.notify()
			c.ping()
		})
	})
	l.etcd.after(connectTimeout, func() {
		if c.err == nil && !c.ready {
			c.end(status.Error(codes.Unavailable, "connection timed out"))
		}
	})
}

func (l *Link) connectLater() {
	l.notify()
	l.etcd.after(l.backoff, func() {
		if !l.closed {
			l.connect()
		}
	})
	l.backoff = min(l.backoff*8/5, maxBackoff)
}

// ping closes the connection if the client receives nothing for pingInterval and a ping then times out.
func (c *connection) ping() {
	e := c.link.etcd
	e.after(c.lastReceived+pingInterval-e.now(), func() {
		sent := e.now()
		switch {
		case c.err != nil:
			return
		case sent < c.lastReceived+pingInterval:
			c.ping()
			return
		}
		c.send(ToServer, func() { c.send(ToClient, func() {}) })
		e.after(pingTimeout, func() {
			switch {
			case c.err != nil:
			case c.lastReceived < sent:
				c.end(status.Error(codes.Unavailable, "keepalive ping failed to receive ACK within timeout"))
			default:
				c.ping()
			}
		})
	})
}

func (l *Link) notify() {
	close(l.changed)
	l.changed = make(chan struct{})
}

// connected returns the connection when it is ready. If the client cannot connect, connected returns an error, or keeps
// waiting if wait is set.
func (l *Link) connected(ctx context.Context, wait bool) (*connection, error) {
	for {
		l.etcd.mu.Lock()
		c, failure, closed, changed := l.connection, l.connectErr, l.closed, l.changed
		ready := c.ready && c.err == nil
		l.etcd.mu.Unlock()
		switch {
		case ctx.Err() != nil:
			return nil, status.FromContextError(ctx.Err()).Err()
		case closed:
			return nil, errClosing
		case ready:
			return c, nil
		case failure != nil && !wait:
			return nil, failure
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

var errClosing = status.Error(codes.Canceled, "grpc: the client connection is closing")

// close closes the connection when the client is closed.
func (l *Link) close() {
	l.etcd.mu.Lock()
	defer l.etcd.mu.Unlock()
	l.closed = true
	if l.connection.err == nil {
		l.connection.end(errClosing)
	} else {
		l.notify()
	}
}
