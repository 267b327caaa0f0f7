package etcdrpc

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// The reconnect backoff, and the minimum timeout of a connection attempt.
const (
	minConnectDelay   = 100 * time.Millisecond
	maxConnectDelay   = time.Second
	minConnectTimeout = 5 * time.Second
)

// DialOptions implements lease.DialOptions, which describes the options. Call it once for each client.
func DialOptions() []grpc.DialOption {
	delays := backoff.DefaultConfig
	delays.BaseDelay = minConnectDelay
	delays.MaxDelay = maxConnectDelay

	auth := &Interceptor{}
	nodes := newRotation()

	return []grpc.DialOption{
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: minConnectTimeout}),
		grpc.WithChainUnaryInterceptor(auth.InterceptRequest, nodes.interceptRequest),
		grpc.WithChainStreamInterceptor(auth.InterceptStream, nodes.interceptStream, closeOnShutdown),
		grpc.WithPerRPCCredentials(nodes),
	}
}
