package monitor

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
)

// The monitor keeps all partitions of a stream, but a page does not show them all.
func TestContent_LimitsRowsAndFindings(t *testing.T) {
	t.Parallel()

	// No partition has an owner. Each of the last 300 was paused by its owner, with a reason of its own.
	s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), 1)
	for i := range maxRows + 500 {
		id := strconv.Itoa(100_000 + i)
		s.Controls.Partitions = append(s.Controls.Partitions, id)
		if i >= maxRows+200 {
			s.Controls.Paused[id] = groups.Control{Failed: true, Reason: "reason " + id}
		}
	}

	all := NewGroups()
	all.Update(s, time.Now())
	hubs := NewHubs(t.Context(), Secrets{}, all, zap.NewNop())
	defer hubs.Close()

	shown := (&Page{Groups: all, Hubs: hubs}).content(s.Group, inspect.Etcd{}, time.Now())

	require.Len(t, shown.Partitions, maxRows)
	for _, row := range shown.Partitions[:300] {
		require.Equal(t, inspect.Failing, row.Condition.State)
	}

	require.Len(t, shown.Findings, 2+maxFindings)
	require.Equal(t, "this page shows 10,000 of 10,500 partitions, failing ones first", shown.Findings[0].What)
	require.Equal(t, "this page shows 200 of 300 findings", shown.Findings[1].What)
}
