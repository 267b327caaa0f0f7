package ledger

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

func TestSummary_Encoding(t *testing.T) {
	t.Parallel()
	const text = "record=a+b%7Cc stream=12%3A00 applied=0,42,0,1,958,3 gap=1000,1010 rewound=1777777777 " +
		"missing=1777777000 | record=e applied=0,5,0"
	want := Summary{
		Record: "a b|c", Generation: "12:00", LastEvent: 1000, At: 1010,
		Applied: []Segment{{seqset.Range{From: 0, To: 41}, 0}, {seqset.Range{From: 43, To: 1000}, 3}},
		Rewound: time.Unix(1777777777, 0), Missing: time.Unix(1777777000, 0),
		Former: []Summary{{Record: "e", Applied: []Segment{{seqset.Range{From: 0, To: 4}, 0}}}},
	}
	require.Equal(t, text, want.Encode())
	got, ok := Decode(text + " future=field")
	require.True(t, ok)
	require.Equal(t, want, got)

	for _, invalid := range []string{
		"", "41", "record=%", "record= applied=0,1", "record= applied=0,0,0", "record= applied=-1,5,0",
		"record= applied=0,5,5", "record= applied=5,9223372036854775807,0", "record= gap=1", "record= rewound=x",
		"record= | 41",
	} {
		got, ok := Decode(invalid)
		require.False(t, ok, invalid)
		require.Zero(t, got)
	}
}

// Whatever a mark only counts, a record that has grown has lost nothing, and each event that it lacks is found.
func TestLost_FindsAllMissingEvents(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var applied, skipped, backup, later []seqset.Range
		events := random.Int64N(20*MaxHoles) + 1
		backedUp := random.Int64N(events)
		for n := range events {
			switch {
			case random.IntN(4) == 0:
				skipped = seqset.Add(skipped, n)
			case n < backedUp:
				backup = seqset.Add(backup, n)
				fallthrough
			default:
				applied = seqset.Add(applied, n)
			}
			if seqset.Has(applied, n) || random.IntN(2) == 0 {
				later = seqset.Add(later, n)
			}
		}
		mark, ok := Decode(Summary{Applied: Summarize(applied, random.Int64N(events))}.Encode())
		require.True(t, ok)
		require.LessOrEqual(t, len(mark.Applied), 2*MaxHoles+1)
		require.Empty(t, mark.Lost(later, nil))
		lost, forgotten := mark.Lost(backup, skipped), mark.Lost(backup, nil)
		for n := range events {
			isLost := seqset.Has(applied, n) && n >= backedUp
			require.Equal(t, isLost, seqset.Has(lost, n))
			require.True(t, !isLost || seqset.Has(forgotten, n))
		}
	}
}

func TestSummarize_ListsResetBeforeSkippedEvents(t *testing.T) {
	t.Parallel()
	applied := []seqset.Range{{From: 0, To: 9}}
	for n := range int64(2 * MaxHoles) {
		applied = seqset.Add(applied, 1000+2*n)
	}
	require.Equal(t, Segment{Range: applied[0]}, Summarize(applied, 5000)[0])
}

// The record of a skipped event stays in etcd when a reset applies the event.
func TestLost_IncludesSkippedEventAppliedLater(t *testing.T) {
	t.Parallel()
	mark := Summary{Applied: []Segment{{seqset.Range{From: 0, To: 9}, 1}}}
	both := []seqset.Range{{From: 4, To: 5}}
	require.Equal(t, both, mark.Lost([]seqset.Range{{From: 0, To: 3}, {From: 6, To: 9}}, both))
}
