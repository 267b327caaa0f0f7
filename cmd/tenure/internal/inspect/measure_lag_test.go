package inspect

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestMeasure_HasNoTotalWhileAnyLagIsUnknown(t *testing.T) {
	s := &groups.Snapshot{Controls: groups.Controls{Partitions: []string{"0", "1"}}}

	require.Negative(t, New(s).Measure(map[string]*int64{"0": new(int64)}, nil).Lag)

	s.Controls.Finished = control("1", "")
	require.Zero(t, New(s).Measure(map[string]*int64{"0": new(int64)}, nil).Lag)
}

// With --source, the stream's lag replaces the published one, which may be 30 s old.
func TestMeasure_ReplacesPublishedLag(t *testing.T) {
	s := groupOwnedBy("a", "a")
	s.LagReports = map[string]groups.LagReport{"a": {Lags: map[string]groups.Lag{"0": {}, "1": {Events: 5}}}}

	// Only partition 1 has a recent checkpoint.
	s.Checkpoints = groups.TableOf(map[string]tenure.Checkpoint{"1": {OwnerID: "a"}})
	s.Written = map[string]int64{"1": 9}
	s.Past.Revision = 8

	published := New(s)
	require.Empty(t, published.at(0).State)
	require.Equal(t, int64(5), published.Lag)

	measured := published.Measure(map[string]*int64{"0": new(int64(3)), "1": new(int64(4))}, nil)
	require.Equal(t, Quiet, measured.at(0).State)
	require.Equal(t, int64(7), measured.Lag)
}

func TestWithUnread_AddsOnlyUnrecordedPartitionsWithEvents(t *testing.T) {
	// A fleet has stopped with a backlog in partition 0. Its hub has gained two partitions, of which one has events.
	s := &groups.Snapshot{Checkpoints: groups.TableOf(map[string]tenure.Checkpoint{"0": {Position: tenure.At(4)}})}
	lags := map[string]*int64{"0": new(int64(3)), "1": new(int64(0)), "2": new(int64(5))}

	all := slices.Collect(newUnmeasured(s, false, SeenLoss{}).withUnread(lags).Partitions())
	require.Len(t, all, 2)
	require.False(t, all[0].isUnread)
	require.Equal(t, "2", all[1].ID)
	require.True(t, all[1].isUnread)

	// The monitor shares the lags with its metrics, so they must stay as they are.
	require.Len(t, lags, 3)
}

func TestSummary_HasWholeLagOrNone(t *testing.T) {
	s := groupOwnedBy("a", "a")
	s.LagReports = map[string]groups.LagReport{"a": {Lags: map[string]groups.Lag{"0": {Events: 2}, "1": {Events: 5}}}}
	require.Equal(t, new(int64(7)), New(s).Summary.Lag)
	require.Contains(t, GroupTable([]Group{New(s).Summary}).Rows[0], "7")

	// Partition 1 has just moved, and its owner has not published its lag yet.
	delete(s.LagReports["a"].Lags, "1")
	require.Nil(t, New(s).Summary.Lag)
	require.Contains(t, GroupTable([]Group{New(s).Summary}).Rows[0], "unknown")
}
