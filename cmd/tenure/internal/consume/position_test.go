package consume

import (
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestParsePosition(t *testing.T) {
	t.Parallel()
	yes, offset, number := true, "12:x", int64(0)
	at := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]azeventhubs.StartPosition{
		"earliest":             {Earliest: &yes},
		"latest":               {Latest: &yes},
		"offset:12:x":          {Offset: &offset, Inclusive: true},
		"sequence:0":           {SequenceNumber: &number, Inclusive: true},
		"2026-05-01T12:00:00Z": {EnqueuedTime: &at, Inclusive: true},
	} {
		got, err := ParsePosition(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{
		"", "first", "offset:", "offset:1' or '1", "sequence:", "sequence:x", "earliest:1", "2026-05-01",
	} {
		_, err := ParsePosition(text)
		require.ErrorContains(t, err, "is not earliest", text)
	}
	for _, text := range []string{"sequence:-1", "offset:-2"} {
		_, err := ParsePosition(text)
		require.ErrorContains(t, err, text+" is before any event: the number must be 0 or more")
	}
}

// A position that a command prints passes through a shell, and is then parsed as --to and as --from.
func TestFormatPosition_RoundTrips(t *testing.T) {
	t.Parallel()
	testkit.SkipUnlessRuns(t, "bash", "-c", "true") // sh may not know dollar-single-quotes.

	positions := []tenure.Position{tenure.Earliest(), tenure.At(0), tenure.At(-5), tenure.At(-1).WithOffset("x")}
	for _, offset := range []string{
		"9402", "8@6c62272e", "a b", " ", `it's "$HOME" \n *`, "1,offset:2", "sequence:3", "é", "a\n'\\\tb\x1b[2J\x7f1",
	} {
		positions = append(positions, tenure.AtOffset(offset), tenure.At(106).WithOffset(offset))
	}

	for _, at := range positions {
		printed := screen.Printable(inspect.FormatPosition(at))
		word, err := testkit.Command("bash", "-c", "printf '%s|' "+printed).Output()
		require.NoError(t, err, printed)

		to, err := ParseTarget(strings.TrimSuffix(string(word), "|"))
		require.NoError(t, err, printed)
		require.Equal(t, Target{Position: at}, to, printed)
	}

	from, err := ParsePosition(inspect.FormatPosition(tenure.At(106).WithOffset("9402")))
	require.NoError(t, err)
	require.Equal(t, azeventhubs.StartPosition{SequenceNumber: new(int64(106)), Inclusive: true}, from)
}

func TestParseTarget_RefusesSequenceNumberAfterOffset(t *testing.T) {
	t.Parallel()

	for _, text := range []string{
		"offset:456,sequence:5", "offset:456, sequence:5", "offset:456 sequence:5", "offset: 456, sequence: 5",
	} {
		_, err := ParseTarget(text)
		require.ErrorContains(t, err, "write sequence:N,offset:TEXT", text)
	}
}
