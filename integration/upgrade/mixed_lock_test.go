//go:build integration

package upgrade

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

func TestMixed_LockPassesBetweenVersions(t *testing.T) {
	t.Parallel()

	c := newCluster(t)
	f := c.newFleet(lockGroup)
	awaitHolder := func(p *process) {
		f.await(p.Name()+" holds the lock", func() bool { return f.journal.ownerOf[program.LockPartition] == p.Name() })
	}

	holder := f.start(earlier, "lock")
	awaitHolder(holder)

	// Each version queues behind the other, and takes over. The journal checks that they never hold the lock together.
	for _, v := range []*version{current, earlier} {
		next := f.start(v, "lock")
		f.await("both are in the queue", func() bool { return len(c.read(program.LockPrefix)) == 2 })

		f.stop(holder)
		awaitHolder(next)
		holder = next
	}

	f.stopAll()

	// The fencing tokens increase.
	var tokens []int64
	for _, start := range f.journal.with(program.Starts) {
		tokens = append(tokens, start.Number)
	}

	require.IsIncreasing(t, tokens)
}
