package operatorcmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// With 100,000 UUIDs, the command would be 3.7 MB long.
func TestPauseArguments_NameNoLongList(t *testing.T) {
	t.Parallel()

	operands, flags := pauseArguments(tenure.NewGroup("tenants", "sync"), harness.Partitions(2000))
	require.Equal(t, []string{"local/tenants/sync"}, operands)
	require.Equal(t, []string{"--all"}, flags)
}
