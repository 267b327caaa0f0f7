package lease

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/tenure-go/tenure/internal/etcdauth"
)

// The delay between attempts to connect, and the shortest timeout of an attempt.
const (
	minConnectDelay, maxConnectDelay = 100 * time.Millisecond, time.Second
	minConnectTimeout                = 5 * time.Second
)

// DialOptions returns options for the etcd client of a process that keeps leases. Call it for each client.
//
// With them, a client with a password logs in once for everything that waits for a login, and no timeout cancels a
// login that etcd is working on. Without them, etcd's client logs in for each stream that it opens, and for each
// request that was sent with an expired token. etcd spends about 70 ms of processor time on each login. docs/scaling.md
// in the repository says how long all logins of a fleet take. Clients without a password never log in.
//
// All clients try to reconnect every second. gRPC's own delay grows to two minutes, and by then the lease has expired.
//
// All clients close their watch and keepalive streams when their last endpoint starts to shut down, and resume them
// afterwards. Otherwise etcd waits 7 s for them by default, during which no renewal can be confirmed.
func DialOptions() []grpc.DialOption {
	delays := backoff.DefaultConfig
	delays.BaseDelay, delays.MaxDelay = minConnectDelay, maxConnectDelay
	logins := &etcdauth.Logins{}
	return []grpc.DialOption{
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: minConnectTimeout}),
		grpc.WithChainUnaryInterceptor(logins.InterceptRequest),
		grpc.WithChainStreamInterceptor(logins.InterceptStream, closeOnShutdown),
	}
}
