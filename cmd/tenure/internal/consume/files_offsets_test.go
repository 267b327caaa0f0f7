package consume

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestFiles_Contradicts(t *testing.T) {
	t.Parallel()
	f := newFolder(t)

	f.write("a", "one\ntwo\n")
	_, second, err := f.readAll(tenure.Position{})
	require.NoError(t, err)

	f.write("a", "one\ntwo\nthree\n")
	f.write("replaced", "1\n2\n3\n4\n5\n")
	f.write("emptied", "")

	for name, c := range map[string]struct {
		file string
		at   tenure.Position
		want bool
	}{
		"a member's checkpoint":    {"a", second, false},
		"a lower number":           {"a", tenure.At(0).WithOffset(second.Offset()), true},
		"a higher number":          {"a", tenure.At(2).WithOffset(second.Offset()), true},
		"before the first line":    {"a", tenure.Earliest().WithOffset(second.Offset()), true},
		"past the end":             {"a", tenure.At(9).WithOffset(second.Offset()), true},
		"the start of a hub":       {"a", tenure.Earliest().WithOffset("-1"), false},
		"a printed offset":         {"a", tenure.At(1).WithOffset("8"), false},
		"another printed offset":   {"a", tenure.At(1).WithOffset("4"), true},
		"another program's offset": {"a", tenure.At(1).WithOffset("e7"), false},
		"a replaced file":          {"replaced", second, false},
		"an emptied file":          {"emptied", second, false},
		"a deleted file":           {"deleted", second, false},
	} {
		got, err := f.Contradicts(t.Context(), tenure.Checkpoint{PartitionID: c.file, Position: c.at})
		require.NoError(t, err, name)
		require.Equal(t, c.want, got, name)
	}
}
