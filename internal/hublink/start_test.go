package hublink

import (
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestStart_WithoutCheckpoint(t *testing.T) {
	t.Parallel()
	noon := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	starts := azeventhubs.StartPositions{
		PerPartition: map[string]azeventhubs.StartPosition{
			"earliest": {Earliest: new(true)},
			"latest":   {Latest: new(true)},
			"not set":  {Earliest: new(false), Latest: new(false)},
			"offset":   {Offset: new("42"), Inclusive: true},
			"sequence": {SequenceNumber: new(int64(42)), Inclusive: true},
			"first":    {SequenceNumber: new(int64(0)), Inclusive: true},
			"time":     {EnqueuedTime: &noon, Inclusive: true},
		},
		Default: azeventhubs.StartPosition{EnqueuedTime: &noon},
	}
	for partition, want := range map[string]struct {
		words  string
		latest bool
	}{
		"earliest": {"at the earliest event", false},
		"latest":   {"after the latest event", true},
		"not set":  {"at the earliest event", false},
		"offset":   {"at offset 42", false},
		"sequence": {"after sequence number 41", false},
		"first":    {"at the earliest event", false},
		"time":     {"at 2026-05-01T12:00:00Z", false},
		"another":  {"after 2026-05-01T12:00:00Z", false},
	} {
		start := ConfiguredStart(starts, partition)
		require.Equal(t, want.words, Describe(start), partition)
		require.Equal(t, want.latest, IsLatest(start), partition)
	}
	require.Equal(t, azeventhubs.StartPosition{Earliest: new(true)}, ConfiguredStart(azeventhubs.StartPositions{}, "0"))
}

func TestStart_IgnoresOffsetWithApostrophe(t *testing.T) {
	t.Parallel()
	require.Equal(t, AfterNumber(5), StartAfter(tenure.At(5).WithOffset("o'clock")))
	require.Equal(t, AfterNumber(-1), StartAfter(tenure.AtOffset("o'clock")))
}
