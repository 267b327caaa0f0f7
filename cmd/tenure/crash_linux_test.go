package main

import (
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// deafBeater is a beater that ignores SIGTERM, and keeps running when its checkpoints are no longer read.
var deafBeater = "trap '' TERM PIPE\n" + strings.Replace(beater, "trap 'draining=yes' TERM", "", 1)

// A process that is killed and restarted with the same owner ID keeps its partitions, and starts workers long before
// its old lease would have expired.
func TestRun_RestartAfterCrashResumesImmediately(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 4)
	f.ttl = endlessTTL
	other := f.run("--owner-id", "other", "--", "sh", "-c", beater)
	f.awaitBeats(nil)
	r := f.run("--owner-id", "crashing", "--", "sh", "-c", beater)
	r.logged("worker started", 2)
	fences := f.awaitBeats(nil)
	for range 3 {
		r.signal(syscall.SIGKILL)
		_ = r.ended() // It was killed.
		r = f.run("--owner-id", "crashing", "--", "sh", "-c", beater)
		r.logged("worker started", 2)
		r.logged("process is dead, releasing its partitions", 1)
	}
	kept := 0
	for id, fence := range f.awaitBeats(nil) {
		if fence == fences[id] {
			kept++
		}
	}
	require.Equal(t, 2, kept, "the partitions of the other process have not moved")
	for _, r := range []*runner{r, other} {
		r.signal(syscall.SIGTERM)
		require.NoError(t, r.ended())
	}
	f.requireOneAtATime()
}

// A process counts as alive while it is paused, and also while one of its workers runs.
func TestRun_NoTakeoverFromRunningWorkers(t *testing.T) {
	t.Parallel()
	for name, signal := range map[string]syscall.Signal{"paused": syscall.SIGSTOP, "killed": syscall.SIGKILL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, 2)
			f.ttl = 5 * runTTL // The second process must start before the lease of the first one ends.
			first := f.run("--owner-id", "same", "--", "sh", "-c", deafBeater)
			fences := f.awaitBeats(nil)
			first.signal(signal)
			second := f.run("--owner-id", "same", "--", "sh", "-c", beater)
			f.awaitBeats(fences)
			second.signal(syscall.SIGTERM)
			require.NoError(t, second.ended())
			require.Contains(t, second.stderr.String(), "owner id in use")
			f.requireOneAtATime()
		})
	}
}
