package etcdrpc

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// Connection wraps the connection of a client that may have been created without an [Interceptor]. When etcd rejects
// its token, the client authenticates again and repeats the request. Connection lets only one request at a time do
// that. The others wait, and no caller's timeout cancels the authentication.
type Connection struct {
	grpc.ClientConnInterface

	mu      sync.Mutex
	running chan struct{} // closed when the authentication in progress finishes; nil if there is none
	ended   int           // number of finished authentications
}

// ConnectionOf returns the client's connection. For clients with a password, it is a [Connection].
func ConnectionOf(client *clientv3.Client) grpc.ClientConnInterface { //nolint:ireturn // It is what stubs take.
	if !HasPassword(client) {
		return client.ActiveConnection()
	}

	return &Connection{ClientConnInterface: client.ActiveConnection()}
}

// KV returns a KV that sends its requests over connection. It returns the client's own KV if the client has no
// password, or if that KV has been replaced, as by etcd's namespace package.
func KV(client *clientv3.Client, connection grpc.ClientConnInterface) clientv3.KV { //nolint:ireturn // See above.
	if !HasPassword(client) || reflect.TypeOf(client.KV) != reflect.TypeOf(clientv3.NewKV(client)) {
		return client.KV
	}

	return clientv3.NewKVFromKVClient(pb.NewKVClient(connection), client)
}

// Invoke implements [grpc.ClientConnInterface]. It returns when ctx is canceled, but an authentication in progress runs
// to completion and may then send the request. As with a slow network, etcd can apply it after the caller has given up.
func (c *Connection) Invoke(
	ctx context.Context, method string, request, answer any, options ...grpc.CallOption,
) error {
	for {
		repeat, err := c.try(ctx, method, request, answer, options)
		if !repeat {
			return err
		}
	}
}

// try makes one attempt for Invoke. repeat is true if etcd rejected the token and another request is authenticating.
func (c *Connection) try(
	ctx context.Context, method string, request, answer any, options []grpc.CallOption,
) (repeat bool, err error) {
	ended, err := c.await(ctx)
	if err != nil {
		return false, err
	}

	var authenticating, tooLate atomic.Bool
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))

	// gRPC calls this function before the client authenticates.
	refused := grpc.OnFinish(func(err error) {
		switch {
		case authenticating.Load() || !TokenRefused(err):
		case c.begin(ended):
			authenticating.Store(true)
			time.AfterFunc(AuthTimeout, cancel)
		default:
			tooLate.Store(true)
			cancel() // so that the client does not authenticate
		}
	})

	end := sync.OnceFunc(c.end)

	// gRPC calls this function each time it sends the request, so the second call follows the authentication. Other
	// requests need not wait for etcd's response.
	sent := grpc.PerRPCCredentials(onSend(func() {
		if authenticating.Load() {
			end()
			context.AfterFunc(ctx, cancel)
		}
	}))

	all := append([]grpc.CallOption{refused, sent}, options...)
	result := make(chan error, 1)
	go func() {
		defer cancel()

		err := c.ClientConnInterface.Invoke(sending, method, request, answer, all...)
		if authenticating.Load() {
			end()
		}

		result <- err
	}()

	select {
	case err = <-result:
	case <-ctx.Done():
		if authenticating.Load() {
			return false, status.FromContextError(ctx.Err()).Err()
		}

		cancel()
		err = <-result
	}

	return tooLate.Load() && ctx.Err() == nil, err
}

// onSend is called when a request is sent. It adds no credentials.
type onSend func()

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (call onSend) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	call()
	return nil, nil //nolint:nilnil // It is documented.
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (onSend) RequireTransportSecurity() bool { return false }

// await waits until no authentication is in progress, and returns how many have finished.
func (c *Connection) await(ctx context.Context) (ended int, err error) {
	for {
		c.mu.Lock()
		running := c.running
		ended := c.ended
		c.mu.Unlock()
		if running == nil {
			return ended, nil
		}

		select {
		case <-running:
		case <-ctx.Done():
			return 0, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// begin starts an authentication, unless another has started since the rejected request was sent.
func (c *Connection) begin(ended int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.running != nil || c.ended != ended {
		return false
	}

	c.running = make(chan struct{})
	return true
}

func (c *Connection) end() {
	c.mu.Lock()
	defer c.mu.Unlock()

	close(c.running)
	c.running = nil
	c.ended = c.ended + 1
}
