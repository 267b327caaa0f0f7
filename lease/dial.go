package lease

import (
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/etcdrpc"
)

// DialOptions returns the recommended gRPC options for an etcd client that keeps leases. Call it once for each client.
//
// With these options, a client with a password shares one authentication among all requests that need a token, and a
// request's timeout does not cancel an Authenticate call in flight. Without them, etcd's client authenticates for each
// gRPC stream that it opens, and for each request that was sent with an expired token. Each authentication costs etcd
// about 70 ms of CPU time; docs/scaling.md in the repository shows how long a whole fleet takes. An authentication
// also avoids an etcd node that hangs. Clients without a password are not affected.
//
// All clients try to reconnect every second. gRPC's default backoff grows to two minutes, by which time the lease has
// expired.
//
// All clients close their watch and keepalive streams when their last reachable etcd node starts a graceful shutdown,
// and reopen them once a node is reachable again. Open gRPC streams would delay the shutdown by 7 s by default, during
// which no renewal can be confirmed.
func DialOptions() []grpc.DialOption { return etcdrpc.DialOptions() }
