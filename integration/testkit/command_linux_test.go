package testkit

import (
	"bufio"
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCommand_DiesWithTestBinary(t *testing.T) {
	const asParent = "TENURE_TEST_AS_PARENT"
	if os.Getenv(asParent) != "" {
		child := Command("sh", "-c", "echo started; exec sleep 120")
		child.Stdout = os.Stdout
		require.NoError(t, child.Run())
		return
	}

	output, input, err := os.Pipe()
	require.NoError(t, err)
	defer func() { require.NoError(t, output.Close()) }()
	require.NoError(t, output.SetReadDeadline(time.Now().Add(time.Minute)))

	parent := Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	parent.Env = append(os.Environ(), asParent+"=1")
	parent.Stdout = input
	require.NoError(t, parent.Start())
	require.NoError(t, input.Close())

	lines := bufio.NewReader(output)
	line, err := lines.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "started\n", line)

	require.NoError(t, parent.Process.Kill())
	require.Error(t, parent.Wait())

	// The pipe stays open as long as the child lives.
	_, err = io.ReadAll(lines)
	require.NoError(t, err, "the child has outlived the test binary")
}
