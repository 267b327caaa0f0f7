package etcdenv_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// Programs pass the same context to Connect and to Run.
func TestConnect_SendsNoMetadataOfItsContext(t *testing.T) {
	t.Parallel()

	// gRPC refuses to send this value, so any request that has it fails.
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "secret\n")

	variables := deployment()
	variables["TENURE_DIAL_TIMEOUT"] = "10s"

	etcd, err := etcdenv.Connect(ctx, &etcdenv.Options{LookupEnv: variables.lookup})
	require.NoError(t, err)
	require.NoError(t, etcd.Close())
}
