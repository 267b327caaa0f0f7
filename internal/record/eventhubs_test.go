package record_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

func TestCleanCheckpoint_DropsPlaceholders(t *testing.T) {
	t.Parallel()
	hub := tenure.Group{Namespace: "ns", Stream: "orders", Name: "billing"}
	at := func(sequence int64, offset string) tenure.Checkpoint {
		return tenure.Checkpoint{Position: tenure.At(sequence).WithOffset(offset)}
	}
	for name, test := range map[string]struct {
		group          tenure.Group
		sequenceNumber *int64
		offset         *string
		want           tenure.Checkpoint
	}{
		"both":         {hub, new(int64(9)), new("4096"), at(9, "4096")},
		".NET's words": {hub, new(int64(9)), new("no offset"), tenure.Checkpoint{Position: tenure.At(9)}},
		".NET's number": {hub, new(int64(math.MinInt64)), new("4096"),
			tenure.Checkpoint{Position: tenure.AtOffset("4096")}},
		"neither":          {hub, new(int64(math.MinInt64)), new("-9223372036854775808"), tenure.Checkpoint{}},
		"before the first": {hub, new(int64(0)), new("-1"), at(-1, "-1")},
		"no event hub": {tenure.NewGroup("a", "b"), nil, new("None"),
			tenure.Checkpoint{Position: tenure.AtOffset("None")}},
	} {
		test.want.Group = test.group
		c := record.WithNullable(tenure.Checkpoint{Group: test.group}, test.sequenceNumber, test.offset)
		require.Equal(t, test.want, record.CleanCheckpoint(c), name)
	}
}

func TestFoldGroup_StripsNamespacePort(t *testing.T) {
	t.Parallel()
	for name, folded := range map[string]string{
		"localhost:5672": "localhost", "Hub.Example:1": "hub.example", "localhost": "localhost",
		"localhost:": "localhost:", "[::1]:5672": "[::1]:5672",
	} {
		got := record.FoldGroup(tenure.Group{Namespace: name, Stream: "A:1", Name: "B:2"})
		require.Equal(t, tenure.Group{Namespace: folded, Stream: "a:1", Name: "b:2"}, got, name)
	}
}

func TestFoldGroup_KeepsNamesOfOtherStreams(t *testing.T) {
	t.Parallel()
	for _, namespace := range []string{"local", "kafka:EU", "kafka:eu-1.example", "kafka:eu:prod"} {
		group := tenure.Group{Namespace: namespace, Stream: "OrderEvents", Name: "Billing"}
		require.False(t, record.IsHub(group), namespace)
		require.Equal(t, group, record.FoldGroup(group))
	}
}
