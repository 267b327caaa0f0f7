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

	mu         sync.Mutex
	inProgress chan struct{} // closed when the authentication in progress finishes; nil if there is none
	finished   int           // number of finished authentications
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
// to completion and may then send the request. As with a slow network, etcd can apply it after the call has returned.
func (c *Connection) Invoke(
	ctx context.Context, method string, request, response any, options ...grpc.CallOption,
) error {
	for {
		repeat, err := c.try(ctx, method, request, response, options)
		if !repeat {
			return err
		}
	}
}

// The states of an attempt. It leaves the first one only when etcd rejects its token, and never leaves the others.
const (
	attemptOrdinary       int32 = iota
	attemptAuthenticating       // this attempt gets a new token for all requests
	attemptSuperseded           // another attempt does, or has already done so
)

// try makes one attempt for Invoke. repeat is true if etcd rejected the token and another request is authenticating.
//
// One Invoke of etcd's client sends the request, authenticates if the token is rejected, and sends the request again,
// all with the same context. try cannot change that. It follows the steps through two of gRPC's callbacks, and steers
// them by canceling that context.
func (c *Connection) try(
	ctx context.Context, method string, request, response any, options []grpc.CallOption,
) (repeat bool, err error) {
	// A request that was sent during an authentication would only be rejected too.
	finishedBefore, err := c.awaitAuth(ctx)
	if err != nil {
		return false, err
	}

	// If the caller's timeout canceled an authentication, etcd would complete it anyway, and the next request would
	// start another. So the client gets a context that ctx does not cancel directly.
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))

	var state atomic.Int32
	isAuthenticating := func() bool { return state.Load() == attemptAuthenticating }
	endAuth := sync.OnceFunc(c.endAuth)

	// gRPC calls this function with etcd's response, before the client decides to authenticate. When a token expires,
	// all requests in flight are rejected. The first one may authenticate, and the others are canceled before they can.
	afterResponse := grpc.OnFinish(func(err error) {
		if isAuthenticating() || !TokenRefused(err) {
			return
		}

		if c.beginAuth(finishedBefore) {
			state.Store(attemptAuthenticating)
			time.AfterFunc(AuthTimeout, cancel)
		} else {
			state.Store(attemptSuperseded)
			cancel()
		}
	})

	// gRPC calls this function each time it sends the request, so the second call shows that the client has a new token.
	// Other requests need not wait for etcd's response to this one, and its caller may cancel it again.
	beforeSend := grpc.PerRPCCredentials(onSend(func() {
		if isAuthenticating() {
			endAuth()
			context.AfterFunc(ctx, cancel)
		}
	}))

	allOptions := append([]grpc.CallOption{afterResponse, beforeSend}, options...)
	result := make(chan error, 1)
	go func() {
		defer cancel()

		err := c.ClientConnInterface.Invoke(sending, method, request, response, allOptions...)

		// If the authentication has failed, the request was not sent again, and the others are still waiting.
		if isAuthenticating() {
			endAuth()
		}

		result <- err
	}()

	select {
	case err = <-result:
	case <-ctx.Done():
		// The authentication continues without this caller.
		if isAuthenticating() {
			return false, status.FromContextError(ctx.Err()).Err()
		}

		cancel()
		err = <-result
	}

	return state.Load() == attemptSuperseded && ctx.Err() == nil, err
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

// awaitAuth waits until no authentication is in progress, and returns how many have finished.
func (c *Connection) awaitAuth(ctx context.Context) (int, error) {
	for {
		c.mu.Lock()
		inProgress := c.inProgress
		finished := c.finished
		c.mu.Unlock()

		if inProgress == nil {
			return finished, nil
		}

		select {
		case <-inProgress:
		case <-ctx.Done():
			return 0, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// beginAuth reports whether a request whose token was rejected may authenticate. finishedBefore is the result of
// awaitAuth from before that request was sent. If another authentication has started since, the rejection concerns
// the old token, and the request only needs to be repeated.
func (c *Connection) beginAuth(finishedBefore int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.inProgress != nil || c.finished != finishedBefore {
		return false
	}

	c.inProgress = make(chan struct{})
	return true
}

// endAuth lets the waiting requests proceed, whether or not the authentication has succeeded.
func (c *Connection) endAuth() {
	c.mu.Lock()
	defer c.mu.Unlock()

	close(c.inProgress)
	c.inProgress = nil
	c.finished++
}
