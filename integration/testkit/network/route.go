// Package network puts a faulty network between a store and etcd, and counts the requests that arrive.
//
// It is for Tenure's own tests, and is not a supported API.
package network

import (
	"bytes"
	"context"
	crand "crypto/rand"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/txn"
)

// Route is a network between a client and etcd. The client's first connection goes through a proxy, which can hold
// requests. When that connection is lost, later ones go directly to etcd. The held requests still arrive when the proxy
// delivers them, and no later message on the connection cancels them.
type Route struct {
	Proxy  *faultproxy.Proxy
	Client *clientv3.Client
	direct string

	mu         sync.Mutex
	first      *firstConn
	sent       chan struct{} // closed and replaced when the first connection has sent more
	firstSent  []byte        // sent on the first connection since Hold
	directSent []byte        // sent on later connections
}

// firstConn is a connection that the client can lose without etcd noticing.
type firstConn struct {
	net.Conn

	route *Route

	mu         sync.Mutex
	dropWrites bool
	lost       bool
}

// NewRoute returns a network between a new client and the first member of cluster.
func NewRoute(t *testing.T, cluster *etcdtest.Cluster, changes ...func(*clientv3.Config)) *Route {
	t.Helper()
	r := &Route{
		Proxy:  faultproxy.New(t, cluster.Node(0).Address()),
		direct: cluster.Node(0).Address(),
		sent:   make(chan struct{}),
	}
	t.Cleanup(func() {
		if r.first != nil {
			_ = r.first.Conn.Close() // The client does not close it after LoseConnection.
		}
	})
	changes = append(changes, func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(r.dial))
	})
	r.Client = cluster.Client(t, changes...)
	_, err := r.Client.Get(harness.Context(t), "/warm")
	require.NoError(t, err)
	require.NotNil(t, r.first)
	return r
}

func (r *Route) dial(ctx context.Context, _ string) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var dialer net.Dialer
	if r.first != nil {
		conn, err := dialer.DialContext(ctx, "tcp", r.direct)
		if err != nil {
			return nil, err
		}
		return &directConn{conn, r}, nil
	}
	conn, err := dialer.DialContext(ctx, "tcp", r.Proxy.Addr())
	if err != nil {
		return nil, err
	}
	r.first = &firstConn{Conn: conn, route: r}
	return r.first, nil
}

// Hold makes the proxy hold all requests. The clients get long timeouts, because a request that times out on this
// connection would be canceled there.
func (r *Route) Hold(clients ...*txn.Client) {
	for _, client := range clients {
		client.AssumeSlow()
	}
	r.mu.Lock()
	r.firstSent = nil
	r.mu.Unlock()
	r.Proxy.CutToServer()
}

// AwaitHeld waits until the client has sent the complete requests with these ids.
func (r *Route) AwaitHeld(t *testing.T, ids []string) {
	t.Helper()
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = string(quoted(id))
	}
	r.awaitText(t, texts)
	// The client writes frames in order, so once it has sent the marker, the requests are complete.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	marker := "/marker/" + crand.Text()
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _, _ = r.Client.Get(ctx, marker) })
	r.awaitText(t, []string{marker})
}

func (r *Route) awaitText(t *testing.T, texts []string) {
	t.Helper()
	ctx := harness.Context(t)
	for {
		r.mu.Lock()
		missing := ""
		for _, text := range texts {
			if !bytes.Contains(r.firstSent, []byte(text)) {
				missing = text
				break
			}
		}
		arrived := r.sent
		r.mu.Unlock()
		if missing == "" {
			return
		}
		select {
		case <-arrived:
		case <-ctx.Done():
			t.Fatalf("the client did not send %s", missing)
		}
	}
}

// DropWrites drops what the client sends on its first connection from now on, including cancellations.
func (r *Route) DropWrites() {
	r.first.mu.Lock()
	defer r.first.mu.Unlock()
	r.first.dropWrites = true
}

// LoseConnection breaks the first connection for the client, but not for etcd.
func (r *Route) LoseConnection() {
	r.first.mu.Lock()
	r.first.dropWrites, r.first.lost = true, true
	r.first.mu.Unlock()
	_ = r.first.SetReadDeadline(time.Unix(0, 0))
}

// Deliver makes the proxy deliver the held requests.
func (r *Route) Deliver() { r.Proxy.Heal(faultproxy.DeliverHeld) }

var errConnLost = errors.New("connection lost")

func (c *firstConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost {
		return 0, errConnLost
	}
	return n, err
}

func (c *firstConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.lost:
		return 0, errConnLost
	case c.dropWrites:
		return len(b), nil
	}
	n, err := c.Conn.Write(b)
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	c.route.firstSent = append(c.route.firstSent, b[:n]...)
	close(c.route.sent)
	c.route.sent = make(chan struct{})
	return n, err
}

// Occurrences returns how many times id was sent since Hold.
func (r *Route) Occurrences(id string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Count(r.firstSent, quoted(id)) + bytes.Count(r.directSent, quoted(id))
}

// quoted returns an id as it occurs in a record. Without the quotes, it would also match longer ids.
func quoted(id string) []byte { return []byte(`"` + id + `"`) }

// directConn is a connection after the first one.
type directConn struct {
	net.Conn

	route *Route
}

func (c *directConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	c.route.directSent = append(c.route.directSent, b[:n]...)
	return n, err
}

// Close closes the connection. After LoseConnection it does nothing, so that etcd does not notice the loss.
func (c *firstConn) Close() error {
	c.mu.Lock()
	lost := c.lost
	c.mu.Unlock()
	if lost {
		return nil
	}
	return c.Conn.Close()
}

// FastReconnect makes a client reconnect after 10 ms, without a growing backoff.
func FastReconnect(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 10 * time.Millisecond, Multiplier: 1, MaxDelay: 10 * time.Millisecond},
		MinConnectTimeout: time.Second,
	}))
}

// Break injects network faults until stop is closed. After each round it waits for a response, because on a busy
// machine a request can take longer than the faults.
func Break(client *clientv3.Client, proxy *faultproxy.Proxy, random *rand.Rand, stop <-chan struct{}) {
	for ; ; awaitResponse(client) {
		for _, fault := range []func(){
			proxy.CutToClient,
			proxy.Reset,
			func() { proxy.Heal(faultproxy.DropHeld) },
			proxy.CutToServer,
			func() { proxy.Heal(faultproxy.Held(random.IntN(2))) },
			func() { proxy.Delay(time.Duration(random.IntN(10)) * time.Millisecond) },
			func() { proxy.Heal(faultproxy.DeliverHeld) },
		} {
			timer := time.NewTimer(time.Duration(random.IntN(15)) * time.Millisecond)
			select {
			case <-stop:
				timer.Stop()
				return
			case <-timer.C:
				fault()
			}
		}
	}
}

func awaitResponse(client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
	defer cancel()
	_, _ = client.Get(ctx, "/answered") // If it fails, so does the test.
}

// StartEtcd starts an etcd that counts which copies of requests reach it.
func StartEtcd(t *testing.T) (*etcdtest.Cluster, *TxnCounter) {
	t.Helper()
	reached := NewTxnCounter()
	return etcdtest.Start(t, reached.OnServer, func(cfg *embed.Config) {
		// Requests that are held get no window updates.
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.InitialConnWindowSize(1<<24))
	}), reached
}
