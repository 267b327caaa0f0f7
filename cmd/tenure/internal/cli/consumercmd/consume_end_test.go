package consumercmd

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEndProgress_ReportsOnlyChanges(t *testing.T) {
	t.Parallel()
	var p endProgress

	require.Equal(t, "  0%  4,000 events left in 2 partitions", p.update(2, 4000))
	require.Empty(t, p.update(2, 4000))
	require.Equal(t, " 75%  1,000 events left in 1 partition", p.update(1, 1000))
	require.Equal(t, "100%  at the end of all partitions", p.update(0, 0))
}
