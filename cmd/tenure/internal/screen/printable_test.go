package screen

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A name from another system cannot move the cursor or look like a different name.
func TestPrintable(t *testing.T) {
	t.Parallel()
	require.Equal(t, "pod \uFFFD[2Jnl-1\uFFFD7 é", Printable("pod\n\x1b[2Jnl-1\u202E7 é"))
	require.Equal(t, "\\u2067a\n\x1b[1mb", View("", "\u2067a\n\x1b[1mb").Content)
	require.Equal(t, "a\uFFFDb", View("a\ab", "").WindowTitle)
}
