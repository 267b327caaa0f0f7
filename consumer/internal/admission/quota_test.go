//go:build integration && unix

package admission_test

import (
	"bytes"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// A CPU quota of half a core stops the process for half of every 100 ms. Signals do the same without privileges.
func TestAdmission_WorksWithHalfCore(t *testing.T) {
	// Under the race detector, the child's lease lasts for a minute, so keeping it would show nothing.
	testkit.SkipUnderRace(t)

	binary, err := os.Executable()
	require.NoError(t, err)

	var output bytes.Buffer
	cmd := testkit.CommandContext(t.Context(), binary, "-test.v",
		"-test.run=^TestAdmission_BusyConsumerKeepsItsPartitions$")
	cmd.Stdout = &output
	cmd.Stderr = &output
	require.NoError(t, cmd.Start())

	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	signals := [...]syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT}
	for i := 0; ; i++ {
		select {
		case <-time.After(50 * time.Millisecond):
			_ = cmd.Process.Signal(signals[i%2]) // It fails if the process has just exited.
		case err := <-exited:
			require.NoError(t, err, output.String())
			require.Contains(t, output.String(), "--- PASS")
			return
		}
	}
}
