//go:build integration

package exactlyonce

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
)

func TestAlias_IsRefusedUntilItsRecordsAreCreated(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		require.NoError(t, a.resumeAs("eu/orders/billing", "0", "g'1"))
		require.NoError(t, a.resumeAs("eu/orders/billing", "1", "g'1"))

		// A refusal creates nothing that would let the next attempt pass.
		require.Error(t, a.resumeAs("us/orders/billing", "0", "g'1"))
		err := a.resumeAs("us/orders/billing", "0", "g'1")
		require.ErrorContains(t, err, "under the name eu/orders/billing")
		require.ErrorContains(t, err, "rename-group.md")

		// The printed statement serves both partitions.
		_, create, _ := strings.Cut(err.Error(), "create its empty records: ")
		a.world.exec(create)
		require.NoError(t, a.resumeAs("us/orders/billing", "0", "g'1"))
		require.NoError(t, a.resumeAs("us/orders/billing", "1", "g'1"))
	})
}

func TestAlias_IsNotSuspectedOfOtherStreams(t *testing.T) {
	t.Parallel()
	a := newWorld(t, pgxClient).start("a")
	require.NoError(t, a.resumeAs("eu/orders/billing", "0", "g"))

	// Something besides the namespace differs.
	require.NoError(t, a.resumeAs("us/orders/audit", "0", "g"))
	require.NoError(t, a.resumeAs("us/old-orders/billing", "0", "g"))
	require.NoError(t, a.resumeAs("us/orders/billing", "1", "g"))
	require.NoError(t, a.resumeAs("us/orders/billing", "0", "h"))

	// Two streams have no generation, and then both gain the same one.
	for _, generation := range []string{"", "g"} {
		require.NoError(t, a.resumeAs("eu/outbox/billing", "0", generation))
		require.NoError(t, a.resumeAs("us/outbox/billing", "0", generation))
	}

	// Two tests share a database.
	require.NoError(t, a.resumeAs("test-1/orders/billing", "0", driver.MemoryGeneration))
	require.NoError(t, a.resumeAs("test-2/orders/billing", "0", driver.MemoryGeneration))
}

// resumeAs takes over a partition's record in a group, which becomes that of the world.
func (p *process) resumeAs(group, partition, generation string) (err error) {
	p.world.t.Helper()
	p.world.group, err = tenure.ParseGroup(group)
	require.NoError(p.world.t, err)

	p.use(partition, p.apply)
	return p.ledger.Resume(p.world.t.Context(), generation, true)
}
