package eventhubs

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/hublink"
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
			start := hublink.StartAfter(withoutPlaceholders(test.at, 3))
			require.Equal(t, test.want, hublink.Describe(start))
			require.False(t, hublink.IsLatest(start))
			require.False(t, start.Inclusive)
		})
	}
}
