//go:build integration

package gateway

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
)

func TestCheckpoint_ClientStartsAtResetOrImportedPosition(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		f := newFleetAt(t, hubsim.Options{Partitions: 4, Events: 40})
		group := f.group().String()
		records, err := groupstest.New(f.client, nil, nil)
		require.NoError(t, err)
		require.NoError(t, records.AddPartitions(t.Context(), f.group(), []string{"0", "1", "2", "3"}))

		// The events 10 to 12 are later than a point in time, and the others earlier. Timestamps have milliseconds.
		between := <-time.After(20 * time.Millisecond)
		<-time.After(20 * time.Millisecond)
		f.appendToEach(3)

		// Without the hub, the command cannot find the offset of a sequence number.
		out, err := f.runCheckpoint("", "reset", group, "1", "--to", "sequence:4")
		require.Error(t, err)
		require.Contains(t, out, "--source eventhubs")

		// The operator sets each partition's position in another way.
		imported := fmt.Sprintf(`{"group":%q,"partition":"3","sequence_number":7}`+"\n", group)
		for _, args := range [][]string{
			{"reset", group, "0", "--to", "earliest"},
			{"reset", group, "1", "--to", "sequence:4", "--source", "eventhubs"},
			{"reset", group, "2", "--to", between.Format(time.RFC3339Nano), "--source", "eventhubs"},
			{"import", group, "-", "--source", "eventhubs"},
		} {
			out, err := f.runCheckpoint(imported, args...)
			require.NoError(t, err, out)
		}

		// A client that ignored a checkpoint would get no event.
		f.start = "latest"
		c := f.serve("client", client)
		c.awaitEvent("checkpointed", 12)
		f.verifyOutcome([]string{"0-12", "5-12", "10-12", "8-12"})
	})
}

// This is the recipe in docs/migration.md, "Checkpoints without an offset".
func TestImport_AddsOffsetToCheckpointWithGeneration(t *testing.T) {
	t.Parallel()
	f := newFleetAt(t, hubsim.Options{Partitions: 1, Events: 40})
	group := f.group().String()

	run := func(input string, args ...string) string {
		out, err := f.runCheckpoint(input, args...)
		require.NoError(t, err, out)

		return out
	}

	export := func() string {
		file := filepath.Join(t.TempDir(), "checkpoints.jsonl")
		run("", "export", group, file)
		line, err := os.ReadFile(file)
		require.NoError(t, err)

		return string(line)
	}

	run(`{"group":"`+group+`","partition":"0","sequence_number":7}`, "import", group, "-", "--source", "eventhubs")
	run("", "reset", group, "0", "--to", "sequence:4", "--no-offset")

	const offset = `"offset":"\d+"`
	exported := export()
	require.Contains(t, exported, `"generation":"`)
	require.NotRegexp(t, offset, exported)

	run(exported, "import", group, "-", "--source", "eventhubs")
	require.Regexp(t, offset, export())
}

// The client has the SDK's default start position, which is the latest event, and its gateway has no --start.
func TestRestart_QuietPartitionSkipsNoEvents(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()

		// The group is established, but partition 1 has never had an event, and so has no checkpoint.
		f := newFleetAt(t, hubsim.Options{Partitions: 2})
		f.start = "latest"
		f.hub.Append("0", 1)

		group := f.group().String()
		imported := `{"group":"` + group + `","partition":"0","sequence_number":0}`
		out, err := f.runCheckpoint(imported, "import", group, "-", "--source", "eventhubs")
		require.NoError(t, err, out)

		// The client handles the events of partition 0, and is stopped.
		f.hub.Append("0", 4)
		before := f.serveWith(nil, "before", client)
		before.awaitEvent("checkpointed", 4, "0")
		before.stop()

		// Both partitions get events during the restart.
		f.appendToEach(5)
		after := f.serveWith(nil, "after", client)
		after.awaitEvent("checkpointed", 9, "0")
		after.awaitEvent("checkpointed", 4, "1")

		f.verifyOutcome([]string{"1-9", "0-4"})
	})
}

// runCheckpoint runs "tenure checkpoint", and returns its output.
func (f *fleet) runCheckpoint(input string, args ...string) (string, error) {
	f.t.Helper()
	command := testkit.CommandContext(f.t.Context(), tenurebin.Path(f.t), append([]string{"checkpoint"}, args...)...)
	command.Env = slices.Concat(os.Environ(), f.storeEnv,
		[]string{"EVENTHUB_CONNECTION_STRING=" + f.hub.HubConnectionString()})
	command.Stdin = strings.NewReader(input)
	out, err := command.CombinedOutput()

	return string(out), err
}

// JavaScript stops reading a partition when its handler fails, and when another reader steals its link. It still owns
// the partition, and reopens it long before its ownership would expire.
func TestJavaScript_ReopensOwnedPartition(t *testing.T) {
	t.Parallel()
	f := newFleetAt(t, hubsim.Options{Partitions: 2, Events: 10})

	// The client reads both partitions when its handler fails at event 5 of partition 0.
	node := f.serve("javascript", javascriptUsage("fail-once"))
	node.awaitEvent("checkpointed", 4)
	f.appendToEach(5)
	node.awaitEvent("checkpointed", 9)

	// Another reader steals the link of partition 0.
	other, err := azeventhubs.NewConsumerClientFromConnectionString(f.hub.ConnectionString(), f.hub.Hub(),
		azeventhubs.DefaultConsumerGroup, nil)
	require.NoError(t, err)
	defer other.Close(t.Context()) //nolint:errcheck // It has only received.
	link, err := other.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{
		OwnerLevel: new(int64(0)), StartPosition: azeventhubs.StartPosition{Earliest: new(true)},
	})
	require.NoError(t, err)
	_, _ = link.ReceiveEvents(t.Context(), 1, nil) // The client may take the partition back before there is an event.
	require.NotZero(t, f.hub.Stats()[0].Steals)

	f.appendToEach(10)
	node.awaitEvent("checkpointed", 19)
	require.NoError(t, link.Close(t.Context()))
	f.verify()
}
