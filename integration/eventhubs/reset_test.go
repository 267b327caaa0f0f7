//go:build integration

package eventhubs_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
)

// "tenure checkpoint reset" sets checkpoints to a time, the end or the beginning of an event hub, and consumers
// continue there.
func TestCheckpointReset_ToTimeOrEitherEndOfHub(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	store := s.store()
	group := record.FoldGroup(s.group())
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	require.NoError(t, groups.New(store.Session()).AddPartitions(ctx, group, []string{"0", "1"}))
	s.hub.Append("0", 5)
	between := <-time.After(20 * time.Millisecond) // Events have timestamps in milliseconds.
	<-time.After(20 * time.Millisecond)
	s.hub.Append("0", 3)
	client := s.client("reader", azeventhubs.RetryOptions{MaxRetries: -1})
	end, err := client.GetPartitionProperties(ctx, "0", nil)
	require.NoError(t, err)

	reset := func(to string) map[string]tenure.Checkpoint {
		t.Helper()
		command := testkit.CommandContext(ctx, tenurebin.Path(t), "checkpoint", "reset", group.String(), "--all", "--to", to,
			"--source", "eventhubs", "--endpoints", strings.Join(s.etcd, ","))
		command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
		out, err := command.CombinedOutput()
		require.NoError(t, err, "%s", out)
		listed, err := store.ListCheckpoints(ctx, group)
		require.NoError(t, err)
		found := make(map[string]tenure.Checkpoint)
		for _, c := range listed {
			found[c.PartitionID] = c
		}
		require.Len(t, found, 2)
		require.Equal(t, int64(-1), found["1"].Position.SequenceNumber(), "partition 1 is empty")
		return found
	}
	next := func(at tenure.Checkpoint) int64 {
		t.Helper()
		link, err := client.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{
			StartPosition: azeventhubs.StartPosition{SequenceNumber: record.NullableNumber(at.Position)},
		})
		require.NoError(t, err)
		defer link.Close(ctx) //nolint:errcheck // Nothing was written.
		events, err := link.ReceiveEvents(ctx, 1, nil)
		require.NoError(t, err)
		return events[0].SequenceNumber
	}

	require.Equal(t, int64(5), next(reset(between.Format(time.RFC3339Nano))["0"]), "the first event after that time")
	require.Equal(t, int64(0), next(reset("earliest")["0"]))
	latest := reset("latest")["0"]
	require.Equal(t, int64(7), latest.Position.SequenceNumber())
	require.Equal(t, end.LastEnqueuedOffset, latest.Position.Offset())
	require.Equal(t, record.NullableNumber(latest.Position),
		record.NullableNumber(reset(time.Now().Add(time.Hour).Format(time.RFC3339))["0"].Position))
}

// The SDK's Processor starts at the position that the operator has set.
func TestCheckpointReset_AppliesToProcessor(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})
	group := record.FoldGroup(s.group())
	require.NoError(t, groups.New(s.store().Session()).AddPartitions(t.Context(), group, []string{"0", "1"}))
	for id, to := range map[string]string{"0": "earliest", "1": "sequence:4"} {
		_, err := s.command("checkpoint", "reset", group.String(), id, "--to", to, "--source", "eventhubs")
		require.NoError(t, err)
	}
	processor := s.startProcessor("processor")
	s.await("both partitions are read", func() bool { return len(s.handled["0"]) == 10 && len(s.handled["1"]) == 5 })
	processor.stop()
	require.Equal(t, int64(0), s.handled["0"][0].sequence)
	require.Equal(t, int64(5), s.handled["1"][0].sequence)
}

// "tenure checkpoint import" reads missing offsets and the hub's name from the hub. If a checkpoint is after the
// partition's end, it belongs to a former hub, and nothing is added.
func TestCheckpointImport_FillsMissingFieldsFromHub(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3, Events: 30})
	store := s.store()
	group := record.FoldGroup(s.group())
	command := testkit.CommandContext(t.Context(), tenurebin.Path(t), "checkpoint", "import", group.String(), "-",
		"--source", "eventhubs", "--endpoints", strings.Join(s.etcd, ","))
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
	var lines strings.Builder
	for partition, at := range []string{"4", "9", "5000"} {
		fmt.Fprintf(&lines, `{"group":%q,"partition":"%d","sequence_number":%s}`+"\n", group, partition, at)
	}
	command.Stdin = strings.NewReader(lines.String())
	out, err := command.CombinedOutput()
	require.NoError(t, err, "%s", out)
	listed, err := store.ListCheckpoints(t.Context(), group)
	require.NoError(t, err)
	client := s.client("reader", quickRetries)
	hub, err := client.GetEventHubProperties(t.Context(), nil)
	require.NoError(t, err)
	for _, c := range listed[:2] {
		require.Equal(t, hubclient.GenerationOf(hub), c.Position.Generation())
	}
	link, err := client.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{
		StartPosition: azeventhubs.StartPosition{Offset: record.NullableOffset(listed[0])},
	})
	require.NoError(t, err)
	events, err := link.ReceiveEvents(t.Context(), 1, nil)
	require.NoError(t, err)
	require.Equal(t, int64(5), events[0].SequenceNumber)
	end, err := client.GetPartitionProperties(t.Context(), "1", nil)
	require.NoError(t, err)
	require.Equal(t, end.LastEnqueuedOffset, listed[1].Position.Offset())
	require.Empty(t, listed[2].Position.Generation())
	require.Nil(t, record.NullableOffset(listed[2]))
}

// "tenure checkpoint reset" also works for files, whose lines have no timestamps.
func TestCheckpointReset_ToEndOfFiles(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	store := s.store()
	group := tenure.NewGroup("orders", testkit.UniqueName(t))
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	require.NoError(t, groups.New(store.Session()).AddPartitions(ctx, group, []string{"a", "empty"}))
	folder := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("one\ntwo\nthr"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(folder, "empty"), nil, 0o600))
	reset := func(args ...string) (string, error) {
		out, err := testkit.CommandContext(ctx, tenurebin.Path(t), append([]string{
			"checkpoint", "reset", group.String(), "--all",
			"--source", "files:" + folder, "--endpoints", strings.Join(s.etcd, ",")}, args...)...).CombinedOutput()
		return string(out), err
	}
	out, err := reset("--to", "2026-05-01T12:00:00Z")
	require.Error(t, err)
	require.Contains(t, out, "lines of files have no time")
	out, err = reset("--to", "latest")
	require.NoError(t, err, out)
	listed, err := store.ListCheckpoints(ctx, group)
	require.NoError(t, err)
	require.Len(t, listed, 2)
	require.Equal(t, int64(1), listed[0].Position.SequenceNumber(), "the second line is the last complete one")
	offset, _, _ := strings.Cut(listed[0].Position.Offset(), "@") // The rest is a checksum.
	require.Equal(t, "8", offset)
	require.Equal(t, int64(-1), listed[1].Position.SequenceNumber())
}

// With --force, "tenure checkpoint reset" takes the partitions from a running member. The member then handles the
// events since that time again.
func TestCheckpointReset_ForcedWhileMemberRuns(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 40})
	a := s.join("a", program{})
	s.awaitAll()
	group := record.FoldGroup(s.group()).String()
	command := testkit.CommandContext(t.Context(), tenurebin.Path(t), "checkpoint", "reset", group,
		"--all",
		"--force", "--to", "2026-01-01T00:00:00Z", "--source", "eventhubs", "--endpoints", strings.Join(s.etcd, ","))
	command.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
	out, err := command.CombinedOutput()
	require.NoError(t, err, "%s", out)
	s.await("all events are handled twice", func() bool { return len(s.handled["0"]) == 40 && len(s.handled["1"]) == 40 })
	a.stop()
}
