package etcdrpc

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// WithoutMetadata returns a context for a request to etcd. The gRPC metadata in a program's context is meant for the
// program's own servers, and may hold a credential. It is removed here and not where Run begins, because sources and
// handlers need it, and their contexts also serve our requests.
func WithoutMetadata(ctx context.Context) context.Context {
	if _, found := metadata.FromOutgoingContext(ctx); !found {
		return ctx
	}

	return metadata.NewOutgoingContext(ctx, metadata.MD{})
}

// RequireLeader is like [WithoutMetadata], for a request that must fail on a node without a leader.
func RequireLeader(ctx context.Context) context.Context {
	return clientv3.WithRequireLeader(WithoutMetadata(ctx))
}
