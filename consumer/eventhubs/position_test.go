package eventhubs

import (
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestStart_AfterCheckpoint(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		at   tenure.Position
		want string
	}{
		"offset and sequence number":  {tenure.At(7).WithOffset("4200"), "after offset 4200"},
		"offset":                      {tenure.AtOffset("opaque:1"), "after offset opaque:1"},
		"sequence number":             {tenure.At(7), "after sequence number 7"},
		"zero":                        {tenure.At(0), "after sequence number 0"},
		"earliest":                    {tenure.Earliest(), "at the earliest event"},
		"the offset before the first": {tenure.At(7).WithOffset("-1"), "at the earliest event"},
		"before the retained events":  {tenure.At(3).WithOffset("-1"), "after sequence number 3"},
		"a placeholder":               {tenure.At(7).WithOffset("None"), "after sequence number 7"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			start := startAfter(withoutPlaceholders(test.at, 3))
			require.Equal(t, test.want, describe(start))
			require.False(t, isLatest(start))
			require.False(t, start.Inclusive)
		})
	}
}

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
		start := configuredStart(starts, partition)
		require.Equal(t, want.words, describe(start), partition)
		require.Equal(t, want.latest, isLatest(start), partition)
	}
	require.Equal(t, azeventhubs.StartPosition{Earliest: new(true)}, configuredStart(azeventhubs.StartPositions{}, "0"))
}

func TestStart_IgnoresOffsetWithApostrophe(t *testing.T) {
	t.Parallel()
	require.Equal(t, afterNumber(5), startAfter(tenure.At(5).WithOffset("o'clock")))
	require.Equal(t, afterNumber(-1), startAfter(tenure.AtOffset("o'clock")))
}
