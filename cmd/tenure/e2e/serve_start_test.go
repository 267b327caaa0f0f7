package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// printsStorage is a program that prints its storage connection string, and runs until it is stopped.
const printsStorage = `trap 'echo stopping; exit 1' TERM; echo "$AZURE_STORAGE_CONNECTION_STRING"; sleep 600 & wait`

// startSidecar returns a sidecar that serves, and its connection string.
func startSidecar(t *testing.T, endpoint string) (*gatewayProcess, string) {
	t.Helper()

	address := etcdtest.FreeAddress(t)
	p := startGateway(t, endpoint, "--blob-listen", address, "--account-key-file", writeAccountKey(t),
		"--drain-timeout", "1s")
	p.log.Await(t, "serving", 1, harness.Timeout)

	return p, serve.BlobConnectionString(address, []byte(accountKey))
}

// tryClaim claims a partition through a gateway, and reports whether that has succeeded.
func tryClaim(t *testing.T, storage, partition string) bool {
	t.Helper()

	// A gateway that is stopping may not respond, and the SDK would retry for seconds.
	var options container.ClientOptions
	options.Retry.MaxRetries = -1

	blobs, err := container.NewClientFromConnectionString(storage, "checkpoints", &options)
	require.NoError(t, err)
	store, err := checkpoints.NewBlobStore(blobs, nil)
	require.NoError(t, err)

	won, _ := store.ClaimOwnership(t.Context(), []azeventhubs.Ownership{{
		FullyQualifiedNamespace: "ns", EventHubName: "orders", ConsumerGroup: "billing",
		PartitionID: partition, OwnerID: "owner of " + partition,
	}}, nil)

	return len(won) == 1
}

func TestServe_NewGroupNeedsStart(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)

	// A parent stops its program, whose own status does not hide the reason.
	parent := startGateway(t, etcd.Endpoints()[0], "--", "sh", "-c", printsStorage)
	require.False(t, tryClaim(t, parent.line(t), "0"))
	require.Equal(t, "stopping", parent.line(t))
	parent.requireExit(t, exitUsage)
	require.Contains(t, parent.log.String(), "--start is required")

	// A sidecar exits too.
	sidecar, storage := startSidecar(t, etcd.Endpoints()[0])
	require.False(t, tryClaim(t, storage, "0"))
	sidecar.requireExit(t, exitUsage)

	// The group is still new, and belongs to no container.
	stored, err := etcd.Client(t).Get(t.Context(), "/tenure/v1/ns/orders/billing/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, stored.Kvs)
}

func TestServe_EstablishedGroupNeedsNoStart(t *testing.T) {
	t.Parallel()
	const group = "ns/orders/billing"
	endpoint := etcdtest.Start(t).Endpoints()[0]

	// Only partition 0 has a checkpoint.
	file := filepath.Join(t.TempDir(), "checkpoints")
	line := `{"group":"` + group + `","partition":"0","sequence_number":5,"offset":"500"}`
	require.NoError(t, os.WriteFile(file, []byte(line), 0o600))
	command(t, nil, "checkpoint", "import", group, file, "--endpoints", endpoint).require(t, exitOK)

	// Behind a parent and behind a sidecar, the others start at their first events.
	parent := startGateway(t, endpoint, "--", "sh", "-c", printsStorage)
	require.True(t, tryClaim(t, parent.line(t), "1"))

	_, storage := startSidecar(t, endpoint)
	require.True(t, tryClaim(t, storage, "2"))

	// A program with a fixed start gets no checkpoint.
	fixed := startGateway(t, endpoint, "--start", "program", "--", "sh", "-c", printsStorage)
	require.True(t, tryClaim(t, fixed.line(t), "3"))

	exported := command(t, nil, "checkpoint", "export", group, "--endpoints", endpoint).stdout
	require.Regexp(t, `"partition":"1".*"offset":"-1"`, exported)
	require.Regexp(t, `"partition":"2".*"offset":"-1"`, exported)
	require.NotRegexp(t, `"partition":"3".*"offset"`, exported)
}
