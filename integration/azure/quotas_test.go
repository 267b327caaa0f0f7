//go:build integration

package azure_test

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// The quotas of the Basic tier.
const (
	basicConnections = 100
	queriesPerSecond = 50
)

func TestConnections_DependOnPartitionsAndTier(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		group                   string
		partitions, connections int
	}{
		{"billing", 4, 1},
		{"billing", 9, 3},
		{"$Default", 32, 1}, // The tier may be Basic.
		{"$Default", 40, 10},
	} {
		t.Run(fmt.Sprint(c.group, c.partitions), func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, hubsim.Options{Partitions: c.partitions, Events: c.partitions})

			m := f.join(program{group: c.group})
			m.awaitHandled(c.partitions)
			require.Equal(t, c.connections, f.front.Connections())

			// The stream stays open, but has no partitions.
			m.cancel()
			f.awaitConnections(1)
		})
	}
}

func TestConnections_AreGivenBackInFullNamespace(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 32, Events: 32})
	f.hub.EnforceQuotas(3, queriesPerSecond)

	m := f.join(program{})
	m.awaitHandled(32)
	f.awaitConnections(1)

	// A producer can connect, and all partitions are still read.
	f.send(nil)
	f.hub.Append("", 32)
	m.awaitHandled(65)
	f.requireOnceInOrder()
}

// Any of the connections may be the one that is admitted.
func TestConnections_OneIsEnoughAfterOutage(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 32, Events: 32})
	m := f.join(program{})
	m.awaitHandled(32)

	f.hub.EnforceQuotas(1, queriesPerSecond)
	f.hub.DropConnections()
	f.hub.Append("", 32)

	m.awaitHandled(64)
	f.requireOnceInOrder()
}

// A firewall admits only the first connection, and does not say why.
func TestConnections_FallBackToFirst(t *testing.T) {
	t.Parallel()

	for name, mode := range map[string]hubsim.Mode{"closed": hubsim.HangUp, "stalled": hubsim.StallTLS} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, hubsim.Options{Partitions: 32, Events: 32})

			f.hub.HoldPartitionQueries()
			m := f.join(program{})
			f.awaitConnections(1)
			f.front.SetMode(mode)
			f.hub.Heal()

			m.awaitHandled(32)
		})
	}
}

func TestConnections_LostExtraOneFallsBack(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 32, Events: 32})
	m := f.join(program{})
	m.awaitHandled(32)

	// One connection is lost, and new ones get no answer. Its links wait for at most one of them.
	f.front.SetMode(hubsim.StallTLS)
	f.hub.DropConnection(7)
	f.hub.Append("", 32)

	m.awaitHandled(64)
	f.requireOnceInOrder()
	require.LessOrEqual(t, f.front.Connections(), 8+1)
}

func TestConnections_StopAfterReachingAnotherHub(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 128, Events: 128})

	// The alias moves right after the first connection was made.
	f.hub.HoldPartitionQueries()
	secondary := hubsim.Start(t, hubsim.Options{Partitions: 128})
	m := f.join(program{})
	f.awaitConnections(1)
	f.network.SetTarget(secondary.Address())
	f.hub.Heal()

	m.awaitHandled(128)
	require.LessOrEqual(t, f.front.Connections(), 16)
}

func TestConnections_CommandsNeedOnlyOne(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 32, Events: 64})
	inOrder := f.run("peek", "--group", f.group)
	f.consumeToEnd()

	for _, connections := range []int{basicConnections, 3, 1} {
		f.hub.EnforceQuotas(connections, math.MaxInt32)

		f.awaitConnections(0)
		require.Equal(t, inOrder, f.run("peek", "--group", f.group, "--last", "2"))

		f.awaitConnections(0)
		f.resetAll("2020-01-01T00:00:00Z")
	}
}

func TestQueries_StayWithinQuota(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 256, Events: 256})
	f.hub.EnforceQuotas(basicConnections, queriesPerSecond)

	require.Len(t, f.consumeToEnd(), 256)
	require.Zero(t, f.hub.Requests().Refused)
}

func TestQueries_CommandsShareQuotaWithFleet(t *testing.T) {
	t.Parallel()
	const partitions = 64
	f := newFixture(t, hubsim.Options{Partitions: partitions, Events: partitions})
	f.consumeToEnd()

	backup := filepath.Join(t.TempDir(), "backup.jsonl")
	f.run("checkpoint", "export", f.group, backup)
	f.hub.Append("", partitions)

	// Other clients leave only a part of the quota.
	f.hub.EnforceQuotas(basicConnections, queriesPerSecond/2)

	f.resetAll("latest")
	f.requireCheckpoints(slices.Repeat([]int64{1}, partitions)...)

	f.run("checkpoint", "import", f.group, backup, "--source", "eventhubs", "--allow-rewind")
	f.requireCheckpoints(slices.Repeat([]int64{0}, partitions)...)
	require.Positive(t, f.hub.Requests().Refused)
}

func TestQueries_QuotaHoldsNoEventBack(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Partitions: 1, Events: 1})
	m := f.join(program{})
	m.awaitHandled(1)

	// Routine queries queue up for longer than this test waits.
	var queries sync.WaitGroup
	t.Cleanup(queries.Wait)

	lag := m.stream.Source().Lag
	for range queriesPerSecond * int(awaitTimeout.Seconds()) {
		queries.Go(func() { _, _ = lag(t.Context(), "0", tenure.At(0)) })
	}

	m.await("the queue has formed", func() bool { return f.hub.Requests().Queries > 2*queriesPerSecond })

	// The next event needs two queries: one because of a new connection, and one because it follows a gap.
	f.hub.Mute("0")
	f.hub.Append("0", 3)
	f.hub.Expire("0", 3)
	f.hub.DropConnections()
	m.awaitHandled(2)
	require.Empty(t, m.warnings.FilterMessageSnippet("gap between events").All())
}
