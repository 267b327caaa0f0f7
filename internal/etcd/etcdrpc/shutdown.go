package etcdrpc

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// errNoEndpoint closes a gRPC stream. Its code makes etcd's client open a new one and resume its watches, as after a
// lost connection.
var errNoEndpoint = status.Error(codes.Unavailable, "no endpoint of etcd accepts requests")

// closeOnShutdown closes watch and keepalive streams when no endpoint accepts new requests.
//
// After SIGTERM, an etcd node rejects new requests, and then waits 7 s for open gRPC streams, which these two kinds
// never end by themselves. If it is the only node, no renewal can be confirmed in that time, and a restart would cost
// the lease. While another endpoint is ready, the wait is harmless, and the gRPC streams stay open.
//
// A default TTL that outlasts the wait would make every crash cost 35 s, even where no other program's gRPC streams
// delay the restart.
//
// etcd still responds to renewals on an open keepalive stream, but we cannot trust those. It rejects the reads that
// confirm them, and without those a former leader could extend trust.
//
//nolint:ireturn // gRPC demands it.
func closeOnShutdown(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if method != pb.Watch_Watch_FullMethodName && method != pb.Lease_LeaseKeepAlive_FullMethodName {
		// Other gRPC streams are finite and cannot be resumed.
		return open(ctx, desc, conn, method, options...)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	finished := grpc.OnFinish(func(error) { cancel(nil) })
	opened, err := open(ctx, desc, conn, method, append(slices.Clip(options), finished)...)
	if err != nil {
		cancel(nil)
		return nil, err
	}

	// A node announces its shutdown with an HTTP/2 GOAWAY, and the connection leaves the state Ready if it has no other
	// node. The goroutine exits when the gRPC stream closes, like gRPC's own per-stream goroutine.
	go func() {
		if awaitReady(ctx, conn) && conn.WaitForStateChange(ctx, connectivity.Ready) {
			cancel(errNoEndpoint)
		}
	}()

	return &closableStream{ClientStream: opened, cause: func() error { return context.Cause(ctx) }}, nil
}

// awaitReady waits for the state Ready, and returns false if ctx is canceled first. gRPC opens streams just before it
// reports that state. Without this wait, a new stream could find the connection not ready, and be closed immediately.
func awaitReady(ctx context.Context, conn *grpc.ClientConn) bool {
	for {
		state := conn.GetState()
		if state == connectivity.Ready {
			return true
		}

		if !conn.WaitForStateChange(ctx, state) {
			return false
		}
	}
}

// closableStream reports errNoEndpoint instead of a cancellation, which etcd's client would take as final.
type closableStream struct {
	grpc.ClientStream

	cause func() error
}

func (s *closableStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if status.Code(err) == codes.Canceled && errors.Is(s.cause(), errNoEndpoint) {
		err = errNoEndpoint
	}

	return err
}
