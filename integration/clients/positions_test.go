//go:build integration

package clients

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
)

// After a reset or an import, clients in each language start at the position that the operator has set.
func TestClients_StartAtResetOrImportedPosition(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 4, Events: 40})
	s.from = "@latest" // A client that ignores a checkpoint gets no event.
	require.NoError(t, records.AddPartitions(t.Context(), s.group(), []string{"0", "1", "2", "3"}))
	between := <-time.After(20 * time.Millisecond) // Events have timestamps in milliseconds.
	<-time.After(20 * time.Millisecond)
	s.hub.Append("2", 3)

	group := s.group().String()
	command := func(input string, args ...string) (string, error) {
		t.Helper()
		command := testkit.CommandContext(t.Context(), s.tenure, append([]string{"checkpoint"}, args...)...)
		command.Env = append(os.Environ(), "TENURE_ENDPOINTS="+s.etcd,
			"EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
		command.Stdin = strings.NewReader(input)
		out, err := command.CombinedOutput()
		return string(out), err
	}
	out, err := command("", "reset", group, "1", "--to", "sequence:4")
	require.Error(t, err)
	require.Contains(t, out, "--source eventhubs")

	for name, start := range map[string]func(name string) *consumer{
		"JavaScript": s.javascript, "Python": s.python, "Python (asyncio)": s.pythonAsyncio,
	} {
		for _, args := range [][]string{
			{"reset", group, "0", "--to", "earliest"},
			{"reset", group, "1", "--to", "sequence:4", "--source", "eventhubs"},
			{"reset", group, "2", "--to", between.Format(time.RFC3339Nano), "--source", "eventhubs"},
			{"import", group, "-", "--source", "eventhubs"},
		} {
			out, err := command(fmt.Sprintf(`{"group":%q,"partition":"3","sequence_number":7}`+"\n", group), args...)
			require.NoError(t, err, out)
		}
		s.mu.Lock()
		clear(s.handled)
		s.mu.Unlock()
		client := start(name)
		first := map[string]int64{"0": 0, "1": 5, "2": 10, "3": 8}
		for _, partition := range s.hub.Stats() {
			s.await(name+" reads partition "+partition.ID, func() bool {
				return int64(len(s.handled[partition.ID])) >= partition.LastSequenceNumber-first[partition.ID]+1
			})
		}
		client.close()
		for id, n := range first {
			require.NotContains(t, s.handled[id], n-1, "partition %s in %s", id, name)
		}
	}
}

// A JavaScript client stops reading a partition when its handler fails, and when another reader steals its link. It
// still owns the partition, and resumes it long before its ownership would expire.
func TestJavaScript_ResumesOwnedPartition(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 2, AppendRate: 20})
	s.expiration = time.Hour
	node := s.javascript("node")
	s.awaitMessage(node, "that its handler failed", func(m message) bool { return m.Failed != "" })
	s.awaitAll()

	other, err := azeventhubs.NewConsumerClientFromConnectionString(s.hub.ConnectionString(), s.hub.Hub(),
		azeventhubs.DefaultConsumerGroup, nil)
	require.NoError(t, err)
	defer other.Close(t.Context()) //nolint:errcheck // It has only received.
	link, err := other.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{OwnerLevel: new(int64(0))})
	require.NoError(t, err)
	_, _ = link.ReceiveEvents(t.Context(), 1, nil) // The client may take the partition back before there is an event.
	s.awaitAll()
	require.NoError(t, link.Close(t.Context()))
	node.close()
}
