//go:build integration

package eventhubs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// A key is regenerated while partitions are being read, and the connection string file is updated later. The consumer
// resumes at its position.
func TestEventHubs_ReloadsRotatedKey(t *testing.T) {
	t.Parallel()

	// With that many partitions, the stream has several connections.
	s := newHubTest(t, hubsim.Options{Partitions: 40, Events: 80})
	file := filepath.Join(t.TempDir(), "connection-string")
	write := func(key string) {
		t.Helper()
		text := strings.Replace(s.hub.HubConnectionString(), "SharedAccessKey=k", "SharedAccessKey="+key, 1)
		require.NoError(t, os.WriteFile(file, []byte(text+"\n"), 0o600))
	}
	write("first")
	s.hub.ReplaceKey("first")
	stream, err := eventhubs.FromFile(file, "", azeventhubs.DefaultConsumerGroup,
		&eventhubs.Options{Client: azeventhubs.ConsumerClientOptions{RetryOptions: quickRetries}})
	require.NoError(t, err)
	defer func() { require.NoError(t, stream.Close()) }()
	a := s.join("a", program{opened: stream})
	s.awaitAll()

	s.hub.ReplaceKey("second")
	s.hub.Append("", 80)
	_, err = stream.Partitions(t.Context())
	require.ErrorIs(t, err, eventhubs.ErrUnauthorized)
	require.ErrorContains(t, err, file+": write a connection string with the Listen right to the file")
	write("second")
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
}

// After the failover of an IoT Hub, its endpoint has another host and name. The old one never comes back.
func TestEventHubs_ReportsReplacedHub(t *testing.T) {
	t.Parallel()
	old := hubsim.Start(t, hubsim.Options{Hub: "plant-east"})

	file := filepath.Join(t.TempDir(), "connection-string")
	require.NoError(t, os.WriteFile(file, []byte(old.HubConnectionString()), 0o600))

	stream, err := eventhubs.FromFile(file, "", azeventhubs.DefaultConsumerGroup,
		&eventhubs.Options{Client: azeventhubs.ConsumerClientOptions{RetryOptions: quickRetries}})
	require.NoError(t, err)
	defer func() { _ = stream.Close() }() // Its connection is lost.
	require.NoError(t, stream.Ping(t.Context()))

	// An outage alone has no such remedy.
	old.Stop()
	err = stream.Ping(t.Context())
	require.Error(t, err)
	require.NotContains(t, err.Error(), "restart")

	// The operator replaces the file.
	replaced := strings.Replace(old.HubConnectionString(), "plant-east", "plant-west", 1)
	require.NoError(t, os.WriteFile(file, []byte(replaced), 0o600))
	require.ErrorContains(t, stream.Ping(t.Context()), "another event hub: restart the process")
}
