package leaserpc

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// maxIdleStreams limits the keepalive streams that a client keeps open between renewals, regardless of the number of
// leases. etcd, or a proxy in front of it, may limit the gRPC streams per connection, and every request needs one.
// A renewal with a holdover takes two.
const maxIdleStreams = 8

// Shared is the state that the keepers and locks of one etcd client share.
type Shared struct {
	client *clientv3.Client
	conn   grpc.ClientConnInterface
	users  int // guarded by the mutex of clients

	// viaProxy is set once an endpoint has turned out to be etcd's gRPC proxy.
	viaProxy atomic.Bool

	probing *semaphore.Weighted // held while a keeper asks etcd for its shortest TTL

	mu   sync.Mutex
	idle []*keepAliveStream
}

// keepAliveStream carries one renewal at a time, of any lease, so that a slow renewal does not block others.
type keepAliveStream struct {
	pb.Lease_LeaseKeepAliveClient

	cancel context.CancelFunc
}

// clients has an entry for each etcd client while a keeper or lock uses it.
//
// If each keeper had its own keepalive stream, a process with 150 locks behind a proxy that allows 128 gRPC streams
// would have none left for its requests, and would lose its locks.
//
// One keepalive stream for all renewals would not do, because etcd processes its messages in order, and a retry could
// not avoid a hung node. A new one for each renewal would have to detect a proxy again, and would not stay on a node
// that responds. One lease for all locks would give them one TTL, and an operator could not revoke a single lock.
//
//nolint:gochecknoglobals // It stands in for a field of etcd's client, which is all that two locks have in common.
var clients = struct {
	sync.Mutex

	shared       map[*clientv3.Client]*Shared
	shortestTTLs map[*clientv3.Client]time.Duration // until the client is closed
}{
	shared:       make(map[*clientv3.Client]*Shared),
	shortestTTLs: make(map[*clientv3.Client]time.Duration),
}

// Share returns the client's shared state. The caller must release it.
func Share(client *clientv3.Client) *Shared {
	clients.Lock()
	defer clients.Unlock()

	s := clients.shared[client]
	if s == nil {
		s = &Shared{client: client, conn: etcdrpc.ConnectionOf(client), probing: semaphore.NewWeighted(1)}
		clients.shared[client] = s
	}

	s.users++
	return s
}

// KV returns the client's KV. With a password, only one request of all keepers and locks authenticates at a time.
func (s *Shared) KV() clientv3.KV { return etcdrpc.KV(s.client, s.conn) } //nolint:ireturn // etcd's interface

// Release closes the keepalive streams if the caller was the last user.
func (s *Shared) Release() {
	clients.Lock()
	defer clients.Unlock()

	s.users--
	if s.users == 0 {
		delete(clients.shared, s.client)
		s.closeIdle()
	}
}

// takeIdle returns the most recently used keepalive stream, or nil if none is idle.
func (s *Shared) takeIdle() *keepAliveStream {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.idle) == 0 {
		return nil
	}

	last := len(s.idle) - 1
	taken := s.idle[last]
	s.idle = s.idle[:last]

	return taken
}

// putIdle keeps a keepalive stream for a later renewal, or closes it if enough are idle.
func (s *Shared) putIdle(idle *keepAliveStream) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.idle) == maxIdleStreams {
		idle.cancel()
		return
	}

	s.idle = append(s.idle, idle)
}

func (s *Shared) closeIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, idle := range s.idle {
		idle.cancel()
	}

	s.idle = nil
}
