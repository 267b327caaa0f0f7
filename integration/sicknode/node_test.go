//go:build integration

package sicknode

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/tenure-go/tenure/internal/retry"
)

// fault is what is wrong with a node. The behaviors follow the source of etcd 3.7.5.
type fault string

const (
	healthy  fault = "none"
	frozen   fault = "frozen"   // It reads and writes nothing, but its kernel accepts connections.
	isolated fault = "isolated" // It rejects what requires a leader, and lets the rest time out.
	defrag   fault = "defrag"   // It holds all that needs its database. Its writes are applied by the others.
	disk     fault = "disk"     // It holds all that needs its Raft log, but forwards keepalives.
	down     fault = "down"     // It refuses connections.

	// slow is not a fault of one node: all of them take slowResponse for each read and write.
	slow fault = "slow"
)

// etcd's defaults.
const (
	electionTimeout = time.Second
	requestTimeout  = 7 * time.Second
	minPingInterval = 5 * time.Second
	passwordCheck   = 70 * time.Millisecond
)

// node is a gRPC server that passes requests on to the cluster's store, as far as its fault allows.
type node struct {
	cluster  *cluster
	id       uint64
	address  *net.TCPAddr
	store    *grpc.ClientConn
	listener *bufconn.Listener
	requests atomic.Int64

	mu          sync.Mutex
	current     condition
	connections []net.Conn
}

// condition is a node's health at one time.
type condition struct {
	fault   fault
	role    role // when the fault began
	since   time.Time
	changed chan struct{} // is closed when the node has another condition
}

func startNode(t *testing.T, c *cluster, id uint64) *node {
	store, _ := c.etcd.Client()
	n := &node{
		cluster: c, id: id, address: hostAddress(byte(id)),
		store: store.ActiveConnection(), listener: bufconn.Listen(32 << 10),
		current: condition{fault: healthy, changed: make(chan struct{})},
	}

	server := grpc.NewServer(grpc.UnknownServiceHandler(n.serve), grpc.WaitForHandlers(true),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingInterval}))

	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(freezingListener{Listener: n.listener, node: n}) })
	t.Cleanup(serving.Wait)
	t.Cleanup(server.Stop)

	return n
}

func (n *node) set(f fault, r role) {
	n.mu.Lock()
	defer n.mu.Unlock()

	close(n.current.changed)
	n.current = condition{fault: f, role: r, since: time.Now(), changed: make(chan struct{})}

	if f == down {
		for _, conn := range n.connections {
			_ = conn.Close() // An error means that it is closed already.
		}
	}
}

func (n *node) heal() { n.set(healthy, follower) }

func (n *node) condition() condition {
	n.mu.Lock()
	defer n.mu.Unlock()

	return n.current
}

// lacksLeader reports whether the node has known for some time that it has no leader.
func (n *node) lacksLeader(duration time.Duration) bool {
	now := n.condition()
	return now.fault == isolated && time.Since(now.since) >= electionTimeout*3/2+duration
}

// hold waits while the node has one of the faults.
func (n *node) hold(ctx context.Context, faults ...fault) error {
	for {
		now := n.condition()
		if !slices.Contains(faults, now.fault) {
			return nil
		}

		select {
		case <-now.changed:
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		}
	}
}

// holdUntilTimeout is hold for the waits that etcd's own request timeout ends.
func (n *node) holdUntilTimeout(ctx context.Context, faults ...fault) error {
	limited, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	err := n.hold(limited, faults...)
	if err != nil && ctx.Err() == nil {
		return rpctypes.ErrGRPCTimeout
	}

	return err
}

// dial connects to the node. As with TCP, the connection's remote address is the one that the client has dialed.
func (n *node) dial(ctx context.Context, dialed net.Addr) (net.Conn, error) {
	if n.condition().fault == down {
		return nil, syscall.ECONNREFUSED
	}

	// The order in which the nodes are connected is random.
	if err := retry.Sleep(ctx, retry.Jitter(time.Millisecond)); err != nil {
		return nil, err
	}

	conn, err := n.listener.DialContext(ctx)
	if err != nil {
		return nil, err
	}

	return clientConn{Conn: conn, remote: dialed}, nil
}

// clientConn is the client's end of a connection.
type clientConn struct {
	net.Conn

	remote net.Addr
}

func (c clientConn) RemoteAddr() net.Addr { return c.remote }

// freezingListener accepts connections that a node's fault can freeze or close.
type freezingListener struct {
	net.Listener

	node *node
}

func (l freezingListener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	conn := &serverConn{Conn: accepted, node: l.node}
	conn.open, conn.cancel = context.WithCancel(context.Background())

	l.node.mu.Lock()
	defer l.node.mu.Unlock()

	l.node.connections = append(l.node.connections, conn)

	return conn, nil
}

// serverConn is the node's end of a connection. While the node is frozen, not even gRPC's pings get through.
type serverConn struct {
	net.Conn

	node   *node
	open   context.Context
	cancel context.CancelFunc
}

func (c *serverConn) Read(into []byte) (int, error) {
	length, err := c.Conn.Read(into)
	if c.node.hold(c.open, frozen) != nil {
		return 0, net.ErrClosed
	}

	return length, err
}

func (c *serverConn) Write(data []byte) (int, error) {
	if c.node.hold(c.open, frozen) != nil {
		return 0, net.ErrClosed
	}

	return c.Conn.Write(data)
}

func (c *serverConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}
