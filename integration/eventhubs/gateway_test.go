//go:build integration

package eventhubs_test

import (
	"bufio"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
)

// With the hub's connection string, the Blob gateway knows the partitions of a new group, and --start latest stores
// each partition's end before the first claim.
func TestGateway_ReadsPartitionsFromHub(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3})
	s.hub.Append("0", 10)
	s.hub.Append("1", 5) // Partition 2 stays empty.
	gateway := testkit.CommandContext(t.Context(), tenurebin.Path(t), "serve", "--endpoints", strings.Join(s.etcd, ","),
		"--ttl", "60s", "--start", "latest", "--", "sh", "-c", "echo $AZURE_STORAGE_CONNECTION_STRING; exec sleep 600")
	gateway.Env, gateway.Stderr = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.connectionString()), t.Output()
	stdout, err := gateway.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, gateway.Start())
	t.Cleanup(func() { _ = gateway.Wait() }) // The test has waited already, unless it has failed.
	storage, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	blobs, err := container.NewClientFromConnectionString(strings.TrimSpace(storage), "checkpoints", nil)
	require.NoError(t, err)
	store, err := checkpoints.NewBlobStore(blobs, nil)
	require.NoError(t, err)

	// Like a Processor, claim one partition, and then renew all that are listed as the client's own.
	g := s.group()
	claims := []azeventhubs.Ownership{{
		FullyQualifiedNamespace: g.Namespace, EventHubName: g.Stream, ConsumerGroup: g.Name, PartitionID: "0", OwnerID: "a",
	}}
	for deadline := time.Now().Add(2 * awaitTimeout); ; <-time.After(100 * time.Millisecond) {
		won, err := store.ClaimOwnership(t.Context(), claims, nil)
		require.NoError(t, err)
		if len(won) == 3 {
			break
		}
		require.True(t, time.Now().Before(deadline), "the gateway offers only %v", claims)
		if len(won) > 0 {
			claims, err = store.ListOwnership(t.Context(), g.Namespace, g.Stream, g.Name, nil)
			require.NoError(t, err)
		}
	}
	stored, err := store.ListCheckpoints(t.Context(), g.Namespace, g.Stream, g.Name, nil)
	require.NoError(t, err)
	got := make(map[string]int64)
	for _, c := range stored {
		got[c.PartitionID] = *c.SequenceNumber
	}
	require.Equal(t, map[string]int64{"0": 9, "1": 4, "2": -1}, got)
	require.NoError(t, gateway.Process.Signal(syscall.SIGTERM))
	require.NoError(t, gateway.Wait())
}
