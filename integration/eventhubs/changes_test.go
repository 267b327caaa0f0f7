//go:build integration

package eventhubs_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/record"
)

// reset discards the record of handled events.
func (s *hubTest) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.handled)
	clear(s.reached)
}

// A hub is deleted and recreated, and then receives more events than it had before. Consumers handle all of them, and
// the lag includes all of them.
func TestEventHubs_ReadsRecreatedHubFromStart(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 60})
	a := s.join("a", program{})
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()

	s.hub.Recreate(2)
	s.hub.Append("", 100)
	s.reset()
	lag, err := s.client("lag", quickRetries).Lag(t.Context(), "0", s.checkpoint().Position, nil)
	require.NoError(t, err)
	require.Equal(t, int64(50), lag)
	core, logs := observer.New(zap.WarnLevel)
	b := s.join("b", program{latest: true, log: core})
	s.awaitAll()
	b.stop()
	s.requireOnceInOrder()
	require.Equal(t, 2, logs.FilterMessageSnippet("partition was recreated").Len())

	// The new checkpoints belong to the new hub.
	s.hub.Append("", 10)
	s.join("c", program{}).awaitAllAndStop(s)
	s.requireOnceInOrder()
}

// checkpoint returns the checkpoint of partition 0.
func (s *hubTest) checkpoint() *tenure.Checkpoint {
	s.t.Helper()
	store := s.store()
	all, err := store.ListCheckpoints(s.t.Context(), record.FoldGroup(s.group()))
	require.NoError(s.t, err)
	for _, checkpoint := range all {
		if checkpoint.PartitionID == "0" {
			return &checkpoint
		}
	}
	s.t.Fatal("partition 0 has no checkpoint")
	return nil
}

// Imported checkpoints do not identify their hub. One that is past the partition's end belongs to a former hub, so the
// consumer reads all events. Checkpoints from the .NET SDK can contain the text "no offset"; then the sequence number
// is used.
func TestEventHubs_ImportedCheckpoints(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 20})
	store := s.store()
	for id, at := range map[string]tenure.Position{
		"0": tenure.At(5000).WithOffset("900000"), "1": tenure.At(4).WithOffset("no offset"),
	} {
		require.NoError(t, store.SetCheckpoint(t.Context(),
			tenure.Checkpoint{Group: record.FoldGroup(s.group()), PartitionID: id, Position: at}))
	}
	lag, err := s.client("lag", quickRetries).Lag(t.Context(), "0", s.checkpoint().Position, nil)
	require.NoError(t, err)
	require.Equal(t, int64(10), lag)
	s.join("a", program{latest: true}).awaitAllAndStop(s)
	require.Len(t, s.handled["0"], 10)
	require.Len(t, s.handled["1"], 5)
	require.Equal(t, int64(5), s.handled["1"][0].sequence)
}

// Event Hubs no longer recognizes a checkpoint's offset after a geo-replication change. The partition restarts at its
// first event. The events that the checkpoint lists as handled are repeated too, so that each key stays in order.
func TestEventHubs_UnknownOffsetRestartsPartition(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 20})
	require.NoError(t, s.store().SetCheckpoint(t.Context(), tenure.Checkpoint{
		Group: record.FoldGroup(s.group()), PartitionID: "0", Position: tenure.At(4).WithOffset("1:4096"),
		State: tenure.CheckpointState{Ahead: "4,0,1,10"},
	}))
	s.join("a", program{}).awaitAllAndStop(s)
	require.Len(t, s.handled["0"], 20)
	s.requireOnceInOrder()
	require.Empty(t, s.checkpoint().State.Ahead)
}

// A hub is deleted and created again while a consumer reads it.
func TestEventHubs_HubRecreatedWhileReading(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 30})
	a := s.join("a", program{})
	s.awaitAll()
	s.reset()
	s.hub.Recreate(1)
	s.hub.Append("", 50)
	s.awaitAll()
	a.stop()
	s.requireOnceInOrder()
}

// A hub is recreated while a consumer reads it, and the new one does not have the consumer's position yet. The consumer
// recovers by itself, so it advises no reset.
func TestEventHubs_ShorterRecreatedHubNeedsNoReset(t *testing.T) {
	t.Parallel()

	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 30})
	core, logs := observer.New(zap.WarnLevel)
	a := s.join("a", program{log: core})
	s.awaitAll()

	// The new hub has 5 events, and rejects the position after event 29.
	s.reset()
	s.hub.Recreate(1)
	s.hub.Append("", 5)
	s.awaitAll()
	a.stop()

	s.requireOnceInOrder()
	for _, line := range logs.All() {
		require.NotContains(t, fmt.Sprint(line.ContextMap()), "checkpoint reset")
	}
}

// A hub gets new partitions, once while a consumer runs and once while none does. The consumer starts at the latest
// event of existing partitions, but at the first event of new ones.
func TestEventHubs_ReadsNewPartitionsFromStart(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})
	p := program{latest: true}
	p.options.SourceInterval = 50 * time.Millisecond
	a := s.join("a", p)
	awaitCheckpoint(t, s, "0", 9)
	s.hub.Grow(2)
	s.hub.Append("1", 5)
	s.await("event 4 of partition 1 is handled", func() bool { return s.reached["1"] == 4 })
	a.stop()
	s.hub.Grow(3)
	s.hub.Append("2", 5)
	s.join("b", p)
	s.await("event 4 of partition 2 is handled", func() bool { return s.reached["2"] == 4 })
	s.requireOnceInOrder()
	require.NotContains(t, s.handled, "0")
}

// Events expire while no consumer runs. The next consumer reports once how many were lost.
func TestEventHubs_ReportsExpiredEvents(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 50})
	a := s.join("a", program{})
	s.awaitAll()
	a.stop()
	s.hub.Append("", 100)
	s.hub.Expire("0", 120)
	core, logs := observer.New(zap.WarnLevel)
	b := s.join("b", program{log: core})
	s.awaitAll()
	b.stop()
	reported := logs.FilterMessageSnippet("have expired").All()
	require.Len(t, reported, 1)
	require.Subset(t, reported[0].ContextMap(), map[string]any{"partition": "0", "after": int64(49), "events": int64(70)})
	require.Len(t, s.handled["0"], 50+30)
}
