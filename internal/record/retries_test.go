package record_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record"
)

func TestEncodeRetries_RoundTrips(t *testing.T) {
	t.Parallel()
	due := time.Date(2026, 3, 1, 12, 34, 56, 789_000_000, time.UTC)

	text := record.EncodeRetries([]record.Retry{
		{SequenceNumber: 41},
		{SequenceNumber: 42, Attempts: 3},
		{SequenceNumber: 57, Due: due.Add(-time.Microsecond).In(time.FixedZone("", 3600))},
		{SequenceNumber: 60, Attempts: 1, Stalled: true},
	})
	require.Equal(t, "42,attempts=3 57,due=2026-03-01T12:34:56.789Z 60,attempts=1,stalled", text)

	entries, ok := record.DecodeRetries(text + ",unknown=1")
	require.True(t, ok)
	require.Equal(t, []record.Retry{
		{SequenceNumber: 42, Attempts: 3},
		{SequenceNumber: 57, Due: due},
		{SequenceNumber: 60, Attempts: 1, Stalled: true},
	}, entries)
}

func TestDecodeRetries_RejectsMalformedText(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		" ", "x", "-1,stalled", "2,stalled 1,stalled", "1,stalled 1,stalled", "1,stalled  2,stalled",
		"1,attempts", "1,attempts=-1", "1,attempts=99999999999", "1,due=tomorrow",
	} {
		_, ok := record.DecodeRetries(text)
		require.False(t, ok, text)
	}
}
