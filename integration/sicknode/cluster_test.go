//go:build integration

package sicknode

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/retry"
)

// tokens is the kind of token that etcd issues for a password.
type tokens string

const (
	noTokens     tokens = "none"   // Authentication is disabled.
	simpleTokens tokens = "simple" // Each use extends a token.
	jwtTokens    tokens = "jwt"    // A token expires even if it is in use.
)

// jwtLifetime is so short that each token expires during a fault.
const jwtLifetime = 25 * time.Second

// cluster is an etcd in virtual time. Its nodes share one store, so they have no replication to lag behind.
type cluster struct {
	etcd   *etcdsim.Etcd
	tokens tokens
	nodes  []*node

	delay    atomic.Int64 // see setDelay
	requests atomic.Int64
	logins   atomic.Int64
}

func newCluster(t *testing.T, seed uint64, size int, kind tokens) *cluster {
	c := &cluster{etcd: etcdsim.New(t, seed), tokens: kind}
	for i := range size {
		c.nodes = append(c.nodes, startNode(t, c, uint64(i+1)))
	}

	return c
}

// after returns the next node, or the first after the last.
func (c *cluster) after(n *node) *node { return c.nodes[int(n.id)%len(c.nodes)] }

// setDelay sets how long each node needs for a read or write.
func (c *cluster) setDelay(delay time.Duration) { c.delay.Store(int64(delay)) }

func (c *cluster) awaitQuorum(ctx context.Context) error {
	return retry.Sleep(ctx, time.Duration(c.delay.Load()))
}

// access returns how a client reaches the cluster.
func (c *cluster) access(client clientKind) (settings connect.Settings) {
	if c.tokens != noTokens {
		settings.User = user
		settings.Password = password
	}

	if client == balancedClient {
		proxy := &loadBalancer{address: hostAddress(100), nodes: c.nodes}
		settings.Endpoints = []string{urlOf(proxy.address)}
		settings.Dial = proxy.dial

		return settings
	}

	for _, n := range c.nodes {
		settings.Endpoints = append(settings.Endpoints, urlOf(n.address))
	}

	settings.Dial = c.dial

	return settings
}

func (c *cluster) dial(ctx context.Context, address string) (net.Conn, error) {
	for _, n := range c.nodes {
		if n.address.String() == address {
			return n.dial(ctx, n.address)
		}
	}

	return nil, syscall.ECONNREFUSED
}

// loadBalancer is a TCP proxy without health checks. Its clients cannot reach the nodes' own addresses.
type loadBalancer struct {
	address     *net.TCPAddr
	nodes       []*node
	connections atomic.Int64
}

func (b *loadBalancer) dial(ctx context.Context, address string) (net.Conn, error) {
	if address != b.address.String() {
		return nil, syscall.ECONNREFUSED
	}

	return b.nodes[int(b.connections.Add(1))%len(b.nodes)].dial(ctx, b.address)
}

// hostAddress returns an address in a network that is reserved for documentation.
func hostAddress(host byte) *net.TCPAddr {
	return &net.TCPAddr{IP: net.IPv4(192, 0, 2, host), Port: 2379}
}

func urlOf(address net.Addr) string { return "http://" + address.String() }
