//go:build integration

package integration_test

import (
	"bufio"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/testkit"
)

// skippedHub returns an event hub whose events 3, 4 and 5 were skipped.
func skippedHub(t *testing.T) (s *hubTest, skipped func() []int64) {
	t.Helper()
	s = newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	store, group := openStore(t, s), record.FoldGroup(s.group())
	require.NoError(t, store.AddPartitions(t.Context(), group, []string{"0"}))
	properties, err := s.client("reader", azeventhubs.RetryOptions{}).GetEventHubProperties(t.Context(), nil)
	require.NoError(t, err)
	for n := int64(3); n <= 5; n++ {
		_, err := store.Client.Do(t.Context(), store.PutSkipped(groups.SkippedEvent{
			Group: group, PartitionID: "0", SequenceNumber: n, Stream: hubclient.GenerationOf(properties), Time: time.Now(),
		}))
		require.NoError(t, err)
	}
	return s, func() []int64 {
		t.Helper()
		all, err := store.ListSkipped(t.Context(), group)
		require.NoError(t, err)
		numbers := make([]int64, len(all))
		for i, event := range all {
			numbers[i] = event.SequenceNumber
		}
		return numbers
	}
}

// A program reads skipped events from "tenure event replay" and exits at one of them. That event and the later ones
// keep their records.
func TestEventReplay_KeepsRecordsOfUnhandledEvents(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for endsAt, left := range map[int][]int64{1: {3, 4, 5}, 2: {4, 5}, 3: {5}, 4: {}} {
		t.Run(string(rune('0'+endsAt)), func(t *testing.T) {
			t.Parallel()
			s, skipped := skippedHub(t)
			from, to, err := os.Pipe()
			require.NoError(t, err)
			replay := testkit.CommandContext(t.Context(), tenureBinary(t), "event", "replay",
				record.FoldGroup(s.group()).String(),
				"--endpoints", strings.Join(s.etcd, ","))
			replay.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
			var stderr strings.Builder
			replay.Stdout, replay.Stderr = to, &stderr
			require.NoError(t, replay.Start())
			require.NoError(t, to.Close())
			lines := bufio.NewScanner(from)
			for n := 1; lines.Scan() && n < endsAt; n++ {
				require.Contains(t, lines.Text(), `"sequence_number":`)
			}
			require.NoError(t, from.Close())
			err = replay.Wait()
			require.Equal(t, left, skipped())
			if len(left) == 0 {
				require.NoError(t, err, stderr.String())
				return
			}
			require.Error(t, err)
			require.Contains(t, stderr.String(), "has ended before it has handled all of them")
		})
	}
}

// An event hub was deleted and recreated after events were skipped. In the new hub, their sequence numbers belong to
// different events.
func TestEventReplay_OmitsEventsOfFormerHub(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	s, skipped := skippedHub(t)
	s.hub.Recreate(1)
	s.hub.Append("0", 10)
	out, err := s.command("event", "replay", record.FoldGroup(s.group()).String())
	require.NoError(t, err)
	require.Empty(t, out)
	require.Equal(t, []int64{3, 4, 5}, skipped())
}
