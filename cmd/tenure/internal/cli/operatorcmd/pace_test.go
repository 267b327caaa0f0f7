package operatorcmd

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestRestAfter_GrowsWithLookAtLargeGroup(t *testing.T) {
	t.Parallel()

	s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), 1)
	require.Zero(t, restAfter(s, time.Second), "a small group is not paced, even on a slow machine")

	s.Controls.Partitions = make([]string, manyPartitions)
	require.Equal(t, 50*time.Millisecond, restAfter(s, 5*time.Millisecond))
	require.Equal(t, maxRest, restAfter(s, time.Hour))
}
