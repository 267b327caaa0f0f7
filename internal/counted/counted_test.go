package counted_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/counted"
)

// If the digest changed, the first owner after an upgrade would repeat a page.
func TestPlace_EncodingIsStable(t *testing.T) {
	t.Parallel()
	p := counted.Of(tenure.AtOffset("a@b")).Next("x")
	require.Equal(t, "#page:0:0:0:b190c841d315c0e6@a@b", p.String())

	parsed, isPlace := counted.Parse(p.String())
	require.True(t, isPlace)
	require.Equal(t, p, parsed)
}

func TestParse_RejectsOtherOffsets(t *testing.T) {
	t.Parallel()
	for _, offset := range []string{
		"", "41", "#page:2", "#page:1:2@c", "#page:1:2:a:b", "#page:1:2:a:b:c@d", "#page:01:2:a:b@c", "#page:5:2:a:b@c",
	} {
		_, isPlace := counted.Parse(offset)
		require.False(t, isPlace, offset)
	}
}

func TestRestart_UsesNoNumberAgain(t *testing.T) {
	t.Parallel()
	const offset = "#page:40:49:a:b@c"

	require.Equal(t, tenure.At(49).WithOffset("#page:50:49:b:b@d"), counted.Restart(tenure.At(43).WithOffset(offset), "d"))
	require.Equal(t, tenure.At(50).WithOffset("#page:51:50:b:b@"), counted.Restart(tenure.At(50).WithOffset(offset), ""))
}

func TestLag_SubtractsPassedEvents(t *testing.T) {
	t.Parallel()
	lag := counted.Lag(func(_ context.Context, _ string, after tenure.Position) (int64, error) {
		require.Equal(t, tenure.AtOffset("c"), after)
		return 10, nil
	})

	for after, want := range map[tenure.Position]int64{
		tenure.AtOffset("c"):                          10,
		tenure.At(39).WithOffset("#page:40:49:a:b@c"): 10,
		tenure.At(43).WithOffset("#page:40:49:a:b@c"): 6,
		tenure.At(59).WithOffset("#page:40:59:a:b@c"): 0,
	} {
		got, err := lag(t.Context(), "0", after)
		require.NoError(t, err)
		require.Equal(t, want, got, after)
	}
}
