package operatorcmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// With 100,000 UUIDs, the command would be 3.7 MB long.
func TestAdvisePause_NamesNoLongList(t *testing.T) {
	t.Parallel()

	group := tenure.NewGroup("tenants", "sync")
	pause := func(operands ...string) advice.Advice {
		return advice.Run("Pause:", "tenure partition pause", append([]string{group.String()}, operands...)...)
	}

	require.Equal(t, pause("0", "1"), advisePause("Pause:", group, []string{"0", "1"}))
	require.Equal(t, pause().With("--all"), advisePause("Pause:", group, harness.Partitions(2000)))
}
