package integration_test

import (
	"bufio"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
)

// The whole demo takes 40 s, so only the test of the README runs it to its end.
func TestDemo_StartsFleetAndStopsOnInterrupt(t *testing.T) {
	t.Parallel()

	binary := tenurebin.Path(t)
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	// The user's TMPDIR leaves no room for the path of etcd's socket.
	temporary := filepath.Join(t.TempDir(), strings.Repeat("long", 20))
	require.NoError(t, os.Mkdir(temporary, 0o700))

	demo := testkit.CommandContext(ctx, binary, "demo")
	demo.Env = append(os.Environ(), "TMPDIR="+temporary)
	demo.Stderr = t.Output()
	stdout, err := demo.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, demo.Start())

	// The second phase begins when three members share the partitions, and have printed their events. The user then
	// presses Ctrl-C.
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		t.Log(lines.Text())
		if strings.Contains(lines.Text(), "dave joins") {
			require.NoError(t, demo.Process.Signal(os.Interrupt))
		}
	}

	require.EqualError(t, demo.Wait(), "exit status 130")
}
