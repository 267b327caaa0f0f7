package etcdauth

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

	"github.com/tenure-go/tenure/internal/etcderr"
)

// Connection sends requests over the connection of a client that may have been made without [Logins]. If etcd refuses
// the client's token, the client logs in and repeats the request. The connection makes one request at a time do that.
// The others wait, and no timeout cancels the login.
type Connection struct {
	grpc.ClientConnInterface

	mu      sync.Mutex
	running chan struct{} // closed when the login in progress has ended; nil if there is none
	ended   int           // number of logins
}

// ConnectionOf returns the client's connection. For clients with a password, it is a [Connection].
func ConnectionOf(client *clientv3.Client) grpc.ClientConnInterface { //nolint:ireturn // It is what stubs take.
	if !HasPassword(client) {
		return client.ActiveConnection()
	}
	return &Connection{ClientConnInterface: client.ActiveConnection()}
}

// KV returns a KV that sends its requests over the connection. It returns the client's own if the client has no
// password, or if somebody has replaced it, as etcd's package namespace does.
func KV(client *clientv3.Client, connection grpc.ClientConnInterface) clientv3.KV { //nolint:ireturn // See above.
	if !HasPassword(client) || reflect.TypeOf(client.KV) != reflect.TypeOf(clientv3.NewKV(client)) {
		return client.KV
	}
	return clientv3.NewKVFromKVClient(pb.NewKVClient(connection), client)
}

// Invoke implements [grpc.ClientConnInterface]. It returns when ctx ends. But a client that is logging in completes
// that, and may then send the request. As with a slow network, etcd can apply it after the caller has given up.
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

// try is one attempt of Invoke. It is to be repeated if etcd has refused the token, and another request logs in.
func (c *Connection) try(
	ctx context.Context, method string, request, answer any, options []grpc.CallOption,
) (repeat bool, err error) {
	ended, err := c.await(ctx)
	if err != nil {
		return false, err
	}
	var logsIn, tooLate atomic.Bool
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	// gRPC calls this function before the client logs in.
	refused := grpc.OnFinish(func(err error) {
		switch {
		case logsIn.Load() || !etcderr.TokenRefused(err):
		case c.begin(ended):
			logsIn.Store(true)
			time.AfterFunc(Timeout, cancel)
		default:
			tooLate.Store(true)
			cancel() // so the client does not log in
		}
	})
	end := sync.OnceFunc(c.end)
	// gRPC calls this function whenever it sends the request: after the login for the second time. The others need not
	// wait until etcd answers.
	sent := grpc.PerRPCCredentials(onSend(func() {
		if logsIn.Load() {
			end()
			context.AfterFunc(ctx, cancel)
		}
	}))
	all := append([]grpc.CallOption{refused, sent}, options...)
	result := make(chan error, 1)
	go func() {
		defer cancel()
		err := c.ClientConnInterface.Invoke(sending, method, request, answer, all...)
		if logsIn.Load() {
			end()
		}
		result <- err
	}()
	select {
	case err = <-result:
	case <-ctx.Done():
		if logsIn.Load() {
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

// await waits until no login is in progress, and returns how many have ended.
func (c *Connection) await(ctx context.Context) (ended int, err error) {
	for {
		c.mu.Lock()
		running, ended := c.running, c.ended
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

// begin begins a login, unless there has been one since the refused request was sent.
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
	c.running, c.ended = nil, c.ended+1
}
