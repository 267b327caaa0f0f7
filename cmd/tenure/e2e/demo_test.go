//go:build unix && integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDemo_PlainPrintsLinesOnTerminal(t *testing.T) {
	t.Parallel()
	x := onTerminal(t, "demo", "--plain")

	// The live view would take over the screen.
	x.shows("alice")
	require.False(t, x.screen.IsAltScreen())

	// The user presses Ctrl-C once the members run.
	x.shows("moved within")
	x.press("\x03")
	require.EqualError(t, <-x.ended, "exit status 130")
}
