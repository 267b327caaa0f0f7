package connect_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// denyStatus answers a request for the status as etcd 3.6.0 to 3.6.11 answer every user but root.
func denyStatus(ctx context.Context, request any, info *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	if info.FullMethod == pb.Maintenance_Status_FullMethodName {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}

	return serve(ctx, request)
}

// The user has all permissions that Tenure needs. If the error asked for them, the operator would switch to root.
func TestOpen_NamesVersionsThatDenyStatus(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.Start(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = append(c.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(denyStatus))
	})

	// Only an upgrade helps, so even a consumer, which waits for etcd, gets the error.
	_, err := open(t, connect.Settings{Endpoints: etcd.Endpoints(), Wait: true})
	requireProblem(t, err, tenure.ErrUnsupported, "3.6.0 to 3.6.11", "Upgrade etcd to 3.6.18")
	require.NotContains(t, err.Error(), "grant-permission")
}
