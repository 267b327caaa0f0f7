package supervise

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/retry"
)

// runUntilSignal starts the worker of a job, which sets its traps and never finishes. It returns the IDs of the
// worker's process and of its guard.
func runUntilSignal(t *testing.T, traps string) (w *workerTest, worker, guard int) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "pids")

	w = runScript(t, newFakePartition("0"), traps+`; echo $$ $PPID >`+file+`; echo ready; while :; do sleep 0.1; done`)
	w.awaitLine("ready")

	text, err := os.ReadFile(file)
	require.NoError(t, err)

	pids := strings.Fields(string(text))
	worker, err = strconv.Atoi(pids[0])
	require.NoError(t, err)
	guard, err = strconv.Atoi(pids[1])
	require.NoError(t, err)

	return w, worker, guard
}

func TestHandle_SignalToAllProcessesIsNotSuccess(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		traps  string
		signal syscall.Signal
	}{
		"status 0":                {`trap 'exit 0' TERM`, syscall.SIGTERM},
		"another status":          {`trap 'exit 1' TERM`, syscall.SIGTERM},
		"another signal":          {`trap 'exit 0' USR1`, syscall.SIGUSR1},
		"ignores further signals": {`trap 'trap "" TERM; sleep 0.3; exit 0' TERM`, syscall.SIGTERM},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, worker, guard := runUntilSignal(t, test.traps)

			w.drain()
			require.NoError(t, syscall.Kill(guard, test.signal))
			require.NoError(t, syscall.Kill(-worker, test.signal))

			require.ErrorIs(t, w.result(), ErrStopped)
		})
	}
}

// The supervisor has not handled its own signal yet, or has got none.
func TestHandle_SignalWithoutDrainUsesNoAttempt(t *testing.T) {
	t.Parallel()
	w, worker, guard := runUntilSignal(t, `trap 'exit 0' TERM`)

	require.NoError(t, syscall.Kill(guard, syscall.SIGTERM))
	require.NoError(t, syscall.Kill(-worker, syscall.SIGTERM))

	err := w.result()
	require.ErrorIs(t, err, errSignaled)

	class, _ := retry.ClassOf(err)
	require.Equal(t, retry.Transient, class)
}

func TestHandle_WorkerExitsBeforeGuardIsSignaled(t *testing.T) {
	t.Parallel()
	w, worker, guard := runUntilSignal(t, `trap 'exit 0' TERM`)

	// The guard reaps the worker, and reports status 0.
	w.drain()
	began := time.Now()
	require.NoError(t, syscall.Kill(-worker, syscall.SIGTERM))
	require.Eventually(t, func() bool { return syscall.Kill(worker, 0) != nil }, testTimeout, time.Millisecond)

	// Only then does it get its own signal.
	require.NoError(t, syscall.Kill(guard, syscall.SIGTERM))
	if time.Since(began) > drainDelay/3 {
		t.Skip("the machine is too busy to signal the guard in time")
	}

	require.ErrorIs(t, w.result(), ErrStopped)
}
