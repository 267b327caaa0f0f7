// Package connlimit limits the connections of a server and the memory for them, fairly among its clients.
package connlimit

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
)

// ForProbes is the limit of a server of probes and metrics. It is enough for Prometheus and several browsers too.
const ForProbes = 128

// bytesPerConnection is the memory budget of one connection. A connection that needs more counts as several, so a limit
// of 128 connections is also a limit of 32 MiB.
const bytesPerConnection = 256 << 10

// socketBuffer is the size of a connection's kernel buffers in each direction. Linux doubles it.
const socketBuffer = 64 << 10

// Connections limits the connections of a server. Its methods are safe for concurrent use.
//
// At the limit, a new connection evicts another one: the largest connection of the client address that uses the most.
// Among connections of equal size, it evicts the one that has had that size longest, because its client may have
// stopped reading. A single machine can therefore only displace its own connections, and health checks still get
// through.
type Connections struct {
	max int

	mu          sync.Mutex
	connections []*connection // in the order in which their sizes have last changed
}

type connection struct {
	limit  *Connections
	client netip.Prefix
	close  func()
	count  int // how many connections it counts as; 0 once closed
}

// New returns a limit of this many connections, reduced by [Clamp].
func New(connections int) *Connections {
	return newConnections(Clamp(connections))
}

func newConnections(connections int) *Connections { return &Connections{max: connections} }

// Clamp caps a number of connections at a quarter of the process's file descriptor limit.
func Clamp(connections int) int { return min(connections, max(1, MaxFiles()/4)) }

// Add counts a connection until remove is called. If that exceeds the limit, Add evicts a connection by calling its
// closeConnection, which must not block.
func (l *Connections) Add(client netip.Prefix, closeConnection func()) (remove func()) {
	return l.add(client, closeConnection).remove
}

func (l *Connections) add(client netip.Prefix, closeConnection func()) *connection {
	added := &connection{limit: l, client: client, close: closeConnection}

	l.mu.Lock()
	defer l.mu.Unlock()

	added.resize(1)
	return added
}

func (c *connection) remove() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()

	c.resize(0)
}

// resize sets how many connections c counts as, and evicts connections if that exceeds the limit. The caller must hold
// the mutex.
func (c *connection) resize(count int) {
	l := c.limit
	c.count = count
	l.connections = slices.DeleteFunc(l.connections, func(other *connection) bool { return other == c })
	if count > 0 {
		l.connections = append(l.connections, c)
	}

	var total int
	byClient := make(map[netip.Prefix]int)
	for _, open := range l.connections {
		total += open.count
		byClient[open.client] += open.count
	}

	// A single connection may exceed the limit, or a large response could never be sent. Among equals, MaxFunc returns the
	// first, which has had its size longest. Its resize evicts further connections if one is not enough.
	if total > l.max && len(l.connections) > 1 {
		largest := slices.MaxFunc(l.connections, func(a, b *connection) int {
			return cmp.Or(cmp.Compare(byClient[a.client], byClient[b.client]), cmp.Compare(a.count, b.count))
		})

		largest.close()
		largest.resize(0)
	}
}

// connectionKey is the key of a connection in the context of its HTTP requests.
type connectionKey struct{}

// Attach makes an HTTP server count its connections. An eviction cancels the context of the connection's request. The
// server must have no BaseContext that can be canceled, because that would keep the contexts of closed connections.
func (l *Connections) Attach(server *http.Server) {
	var open sync.Map
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		SetBuffers(conn)

		// The server does not always notice that a connection is closed while its handler runs. If that handler kept
		// waiting, evicted requests would pile up.
		ctx, cancel := context.WithCancel(ctx)
		added := l.add(NetworkOf(conn.RemoteAddr()), func() {
			cancel()
			_ = conn.Close()
		})
		open.Store(conn, added)

		return context.WithValue(ctx, connectionKey{}, added)
	}

	server.ConnState = func(conn net.Conn, state http.ConnState) {
		hasEnded := state == http.StateClosed || state == http.StateHijacked
		if ended, found := open.Load(conn); found && hasEnded {
			open.Delete(conn)
			ended.(*connection).remove() //nolint:forcetypeassert // It has only connections.
		}
	}
}

// SetBuffers sets the size of a connection's kernel buffers. By default, the kernel buffers megabytes for a client that
// does not read, and charges them to the container.
func SetBuffers(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		// This fails only if the connection is already closed.
		_ = errors.Join(tcp.SetReadBuffer(socketBuffer), tcp.SetWriteBuffer(socketBuffer))
	}
}

// ClientOf returns the client of an HTTP request. ctx is the request's context.
func ClientOf(ctx context.Context) netip.Prefix {
	if c, found := ctx.Value(connectionKey{}).(*connection); found {
		return c.client
	}

	return netip.Prefix{}
}

// Charge records how much memory the server holds for the client of an HTTP/1.1 request, such as a response that the
// client reads slowly. ctx is the request's context.
func Charge(ctx context.Context, bytes int) {
	if c, found := ctx.Value(connectionKey{}).(*connection); found {
		c.limit.mu.Lock()
		defer c.limit.mu.Unlock()

		// If the connection was evicted while its handler ran, resizing would count it again.
		if c.count > 0 {
			c.resize(1 + bytes/bytesPerConnection)
		}
	}
}

// NetworkOf returns the addresses that count as the same client. That is a single address, or a /64 of public IPv6
// addresses, because a machine usually has a whole /64. All clients on this machine count as one.
func NetworkOf(client net.Addr) netip.Prefix {
	tcp, ok := client.(*net.TCPAddr)
	if !ok {
		// Only an in-memory connection has no TCP address.
		return netip.Prefix{}
	}

	address := tcp.AddrPort().Addr().Unmap().WithZone("")
	bits := address.BitLen()
	switch {
	case address.IsLoopback():
		return netip.Prefix{}
	case address.Is6() && !address.IsPrivate():
		bits = 64
	}

	// Prefix fails only if the address has fewer bits.
	network, _ := address.Prefix(bits)
	return network
}
