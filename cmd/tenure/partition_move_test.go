package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// If a worker does not exit, the drain times out and the command reports that. --force still moves the partition, and
// the next owner resumes from the last checkpoint.
func TestPartitionRelease_ForceMovesStuckPartition(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	f.run("--owner-id", "a", "--drain-timeout", "10m", "--", "sh", "-c",
		strings.Replace(beater, "trap 'draining=yes' TERM", "trap '' TERM", 1))
	f.awaitBeats(nil)
	r := f.operate("partition release orders/billing 0")
	r.require(t, exitFailure, "there is no other member", "--force", "tenure partition pause")
	f.run("--owner-id", "b", "--", "sh", "-c", beater)
	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("member list orders/billing").stdout, "\nb ")
	}, time.Minute, 50*time.Millisecond)
	r = f.operate("member drain orders/billing a --timeout 1s")
	r.require(t, exitFailure, "after 1s, the command is still draining: 0", "tenure partition list")
	r = f.operate("partition release orders/billing 0 --force")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0: a -> b\n")
	r = f.operate("partition release orders/billing 0 --force") // a is drained and excluded
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0: b owns it again\n")
	require.Eventually(t, func() bool {
		beats := f.read("0")
		return beats[len(beats)-1].fence != beats[0].fence
	}, time.Minute, 20*time.Millisecond)
	f.requireOneAtATime()
	beats := f.read("0")
	for i := 1; i < len(beats); i++ {
		require.LessOrEqual(t, beats[i].n, beats[i-1].n+1, "no event is lost")
	}
}
