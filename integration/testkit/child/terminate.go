package child

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Timeout is the default timeout of a wait in a test with processes.
const Timeout = 90 * time.Second

// Terminate stops the process as a deploy does, and requires a clean exit.
func (p *Process) Terminate(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, p.Signal(syscall.SIGTERM))
	select {
	case <-p.Exited():
	case <-time.After(Timeout):
		tb.Fatalf("%s did not stop within %v", p.Name(), Timeout)
	}
	require.Zero(tb, p.Wait(), "exit code of %s", p.Name())
}
