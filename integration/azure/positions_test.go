//go:build integration

package azure_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
)

// forEachKindOfOffset runs a scenario on an empty hub without geo-replication, and on one with it.
func forEachKindOfOffset(t *testing.T, partitions int, scenario func(*testing.T, *fixture)) {
	t.Run("plain", func(t *testing.T) {
		t.Parallel()
		scenario(t, newFixture(t, hubsim.Options{Partitions: partitions}))
	})

	t.Run("geo-replicated", func(t *testing.T) {
		t.Parallel()

		f := newFixture(t, hubsim.Options{Partitions: partitions})
		f.hub.Promote(0)
		scenario(t, f)
	})
}

func TestOldEvents_AreDroppedAfterReconnect(t *testing.T) {
	t.Parallel()

	forEachKindOfOffset(t, 1, func(_ *testing.T, f *fixture) {
		f.hub.Append("0", 6)
		m := f.join(program{})
		m.awaitHandled(6)

		// All but the last event expire. The idle link is detached, and the next one begins with expired events.
		f.hub.Expire("0", 5)
		f.hub.DetachLinks()
		m.awaitWarning("before the requested position")

		f.hub.Append("0", 3)
		m.awaitHandled(9)
		f.requireOnceInOrder()
	})
}

// Each of these commands would open a link at the number of the first unexpired event.
func TestOldEvents_DoNotAffectCommands(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 10})
	f.hub.Expire("0", 5)

	require.Len(t, f.run("peek", "--group", f.group, "--from", "sequence:6"), 4)
	require.Len(t, f.run("consume", "--group", f.group, "--from", "sequence:6", "--exit-at-end"), 4)

	// Processors need the offset of a checkpoint.
	f.run("checkpoint", "reset", f.group, "0", "--source", "eventhubs", "--to", "sequence:5")
	require.Regexp(t, `"offset":"\d+"`, f.run("checkpoint", "export", f.group))

	f.run("checkpoint", "reset", f.group, "0", "--to", "sequence:5", "--no-offset")
	require.Len(t, f.consumeToEnd(), 4)
}

// New events with old numbers and offsets must not be taken for old events.
func TestOldEvents_RecreatedHubLosesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 10})
	m := f.join(program{})
	m.awaitHandled(10)

	// The second hub is shorter than the first, and the third is longer.
	f.hub.Recreate(1)
	f.hub.Append("0", 3)
	m.awaitHandled(13)

	f.hub.Recreate(1)
	f.hub.Append("0", 20)
	m.awaitHandled(33)
}

func TestOldEvents_ResetReplaysThem(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 10})
	m := f.join(program{})
	m.awaitHandled(10)

	f.run("checkpoint", "reset", f.group, "0", "--to", "sequence:4", "--no-offset", "--force")
	m.awaitHandled(15)
}

// An operator copies the time of an event, and replays from there.
func TestStartTime_IncludesEventsAtThatTime(t *testing.T) {
	t.Parallel()

	// Ten events are a millisecond apart, and five more arrive together.
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 10})
	f.hub.ExcludeStartTime()
	f.send(nil, nil, nil, nil, nil)

	lines := f.consumeToEnd()
	times := make([]time.Time, len(lines))

	for i, line := range lines {
		times[i] = enqueuedTimeOf(t, line)
	}

	for i, at := range []time.Time{times[5], times[12], times[14].Add(time.Millisecond), time.Unix(0, 0)} {
		first, _ := slices.BinarySearchFunc(times, at, time.Time.Compare)
		want := len(times) - first
		text := at.UTC().Format(time.RFC3339Nano)

		// A new group starts there, and only once.
		consume := []string{"consume", "--group", fmt.Sprint(f.group, i), "--exit-at-end", "--from", text}
		require.Len(t, f.run(consume...), want)
		require.Empty(t, f.run(consume...))

		require.Len(t, f.run("peek", "--group", f.group, "--from", text), want)

		f.resetAll(text)
		require.Len(t, f.consumeToEnd(), want)
	}
}

func TestStartTime_PeekWaitsForFutureOne(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, AppendRate: 20})
	tenurebin.Path(t) // The build must not use up the time.

	at := time.Now().Add(10 * time.Second).Truncate(time.Second)
	lines := f.run("peek", "--group", f.group, "--follow", "--count", "1", "--from", at.Format(time.RFC3339))
	require.False(t, enqueuedTimeOf(t, lines[0]).Before(at))
}

func enqueuedTimeOf(t *testing.T, line string) time.Time {
	t.Helper()

	var event struct {
		Time time.Time `json:"enqueued_time"`
	}

	require.NoError(t, json.Unmarshal([]byte(line), &event))
	return event.Time
}

func TestEmptyPartitions_WorkWithEveryStart(t *testing.T) {
	t.Parallel()

	forEachKindOfOffset(t, 3, func(t *testing.T, f *fixture) {
		// Partition 0 has expired entirely, 1 in part, and 2 has never had an event.
		f.hub.Append("0", 10)
		f.hub.Append("1", 10)
		f.hub.Expire("0", 10)
		f.hub.Expire("1", 4)

		require.Len(t, f.run("peek", "--group", f.group), 6)
		require.Len(t, f.consumeToEnd(), 6)

		for to, want := range map[string]int{"earliest": 6, "latest": 0, "2020-01-01T00:00:00Z": 6} {
			f.resetAll(to)
			require.Len(t, f.consumeToEnd(), want, to)
		}

		// A second group starts at the end. Both get the next event of each partition.
		latest := []string{"consume", "--group", f.group + "2", "--exit-at-end", "--from", "latest"}
		require.Empty(t, f.run(latest...))

		f.hub.Append("", 3)
		require.Len(t, f.consumeToEnd(), 3)
		require.Len(t, f.run(latest...), 3)
	})
}

func TestFailover_PlannedOneRepeatsAndLosesNothing(t *testing.T) {
	t.Parallel()

	// Half of the links are on an extra connection, and the events are from before geo-replication was enabled.
	f := newFixture(t, hubsim.Options{Partitions: 8, Events: 16})
	m := f.join(program{})
	m.awaitHandled(16)

	// One failover happens while the consumer runs, and one while it is stopped.
	f.hub.Promote(0)
	f.hub.Append("", 8)
	m.awaitHandled(24)
	m.stop()

	f.hub.Promote(0)
	f.hub.Append("", 8)
	f.join(program{}).awaitHandled(32)
	f.requireOnceInOrder()
}

func TestFailover_ForcedOnePausesRunningConsumer(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 100})
	f.hub.Promote(0)

	m := f.join(program{})
	m.awaitHandled(100)

	// The new region lacks 10 events. It has 30 new ones when the SDK reconnects, or soon after.
	f.hub.Promote(10)
	f.hub.Append("0", 30)

	m.awaitWarning("gone back to sequence number 89")
	m.await("the partition is released", func() bool {
		words := strings.Fields(strings.Join(f.run("partition", "list", f.group, "-o", "json"), ""))
		return strings.Contains(strings.Join(words, ""), `"owner_id":""`)
	})

	// The operator does what the reason says.
	f.run("checkpoint", "truncate", f.group, "0", "--after", "89")
	f.run("partition", "resume", f.group, "0")
	m.awaitHandled(100 + 30)
}

func TestFailover_ResetAfterForcedOneMissesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 50})
	f.hub.Promote(0)

	beforeOutage := time.Now()
	f.hub.Append("0", 50)
	require.Len(t, f.consumeToEnd(), 100)

	// The new region lacks 10 events, and gives their numbers to the first of 20 new ones.
	f.hub.Promote(10)
	f.hub.Append("0", 20)

	f.resetAll(beforeOutage.Format(time.RFC3339Nano))
	require.Len(t, f.consumeToEnd(), 40+20)
}

// Only the start of a partition's error is stored, and those of Event Hubs are long.
func TestRejectedStart_ShowsItsRemedy(t *testing.T) {
	t.Parallel()

	for _, offset := range []string{"999999", "unreadable"} {
		t.Run(offset, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, hubsim.Options{Partitions: 1, Events: 10})
			f.consumeToEnd()
			f.run("checkpoint", "reset", f.group, "0", "--to", "offset:"+offset)

			var shown string
			f.join(program{}).await("the failure is listed", func() bool {
				shown = strings.Join(f.run("partition", "list", f.group, "-o", "json"), "")
				return strings.Contains(shown, "rejects the start position")
			})

			require.Contains(t, shown, "--to earliest --force")
		})
	}
}
