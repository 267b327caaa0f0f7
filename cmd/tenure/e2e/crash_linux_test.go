package e2e

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// A process that is killed and restarted with the same owner ID keeps its partitions, and does not wait for its old
// lease to expire (G6).
func TestRun_RestartAfterCrashResumesImmediately(t *testing.T) {
	t.Parallel()

	// Two processes share four partitions. Their leases outlast every wait of this test.
	f := newFleet(t, 4)
	f.ttl = endlessTTL
	other := f.runScript(beater, "--owner-id", "other")
	f.awaitBeats(nil)
	crashing := f.runScript(beater, "--owner-id", "crashing")
	crashing.logged("worker started", 2)
	fencesBefore := f.awaitBeats(nil)

	for range 3 {
		// One process is killed, and its workers exit.
		crashing.signal(syscall.SIGKILL)
		_ = crashing.ended() // It was killed.

		// Its successor finds that it is dead, revokes its lease, and starts two workers again.
		crashing = f.runScript(beater, "--owner-id", "crashing")
		crashing.logged("worker started", 2)
		crashing.logged("process is dead, releasing its partitions", 1)
	}

	// The other process's workers still run under their original claims.
	unchanged := 0
	for id, fence := range f.awaitBeats(nil) {
		if fence == fencesBefore[id] {
			unchanged++
		}
	}
	require.Equal(t, 2, unchanged, "partitions that have kept their fences")

	crashing.terminate()
	other.terminate()
	f.requireOneAtATime()
}

// A process counts as alive while it is paused, and even after its death while one of its workers runs. If a successor
// revoked its lease then, two workers would run for the same partition (G2).
func TestRun_NoTakeoverFromRunningWorkers(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	for name, signal := range map[string]syscall.Signal{"paused": syscall.SIGSTOP, "killed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			f := newFleet(t, 2)
			f.ttl = 5 * runTTL // The second process must start before the lease of the first one expires.
			first := f.runScript(deafBeater, "--owner-id", "same")
			firstFences := f.awaitBeats(nil)

			// The process stops renewing its lease. Its workers continue, and its guard holds the liveness lock.
			first.signal(signal)

			// A second process starts with the same owner ID, and eventually gets the partitions.
			second := f.runScript(beater, "--owner-id", "same")
			f.awaitBeats(firstFences)
			second.terminate()

			// It has waited for the lease to expire, so the old workers were gone.
			require.Contains(t, second.stderr.String(), "owner id in use")
			f.requireOneAtATime()
		})
	}
}
