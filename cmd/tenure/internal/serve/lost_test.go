package serve

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The gateway still trusts its lease when it stops, and learns of the outage only when it cannot revoke it.
func TestShutdown_AtStartOfOutageLogsPositions(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		require.NoError(f, ann.checkpoint("0", 7))

		f.links[0].Refuse()
		ann.stopGateway()

		require.Equal(f, 1, f.logs.FilterMessage("position that etcd may have lost").Len())
	})
}
