//go:build integration

package cluster

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"

	"github.com/stretchr/testify/require"
)

// requireFewMoves restarts the fleet, and fails if a pod's replacement moves more than two shares on average: one
// when the new pod joins, and one when the old pod leaves.
func requireFewMoves(c *cluster, fleet string) {
	c.Helper()
	const partitions = 12
	pods, err := strconv.Atoi(c.sh("kubectl get " + fleet + " -o jsonpath={.spec.replicas}"))
	require.NoError(c, err)
	before := c.moves()
	c.sh("kubectl rollout restart " + fleet + " && kubectl rollout status " + fleet)
	c.await(strconv.Itoa(pods), "kubectl get pods -l app.kubernetes.io/name=tenure-fleet -o name | wc -l")
	c.awaitProgress()
	moves := c.moves() - before
	c.Logf("%d moves of %d partitions on %d pods", moves, partitions, pods)
	require.GreaterOrEqual(c, moves, partitions)
	share := (partitions + pods - 1) / pods
	require.LessOrEqual(c, moves, 2*share*pods)
}

// moves counts the events that were printed by a different container than the preceding event.
func (c *cluster) moves() (moves int) {
	c.Helper()
	logs, err := filepath.Glob(filepath.Join(c.state, "kept", "*_billing-fleet-*.log"))
	require.NoError(c, err)
	for _, log := range logs {
		text, err := os.ReadFile(log)
		require.NoError(c, err)
		next := make(map[string]int) // by partition
		for _, line := range printed.FindAllSubmatch(text, -1) {
			var of struct {
				Partition string
				N         int
			}
			require.NoError(c, json.Unmarshal(line[2], &of))
			if of.N != next[of.Partition] {
				moves++
			}
			next[of.Partition] = of.N + 1
		}
	}
	return moves
}
