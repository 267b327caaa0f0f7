package serve

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestEmptyEtcd_GatewayThatWasFirstGivesLostPartitionUp(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		// Ann and Bob run for long enough that the new etcd stays below the old one's revision.
		ann := f.start("ann", "python")
		ann.take("1")
		f.start("bob", "python").take("0")
		for n := range int64(100) {
			require.NoError(f, ann.checkpoint("1", n))
		}

		ann.renew()

		// Bob dies with etcd. His replacement is there before Ann, and starts at the latest event.
		for _, link := range f.links {
			link.Refuse()
		}

		f.wipe()
		f.options.Start = func(context.Context, tenure.Group, string) (tenure.Position, error) { return event(500), nil }
		carol := f.start("carol", "python")
		carol.take("0")
		require.NoError(f, carol.checkpoint("0", 501))
		pass(2 * roundTime)

		// Ann returns, and pauses Bob's partition. Carol must neither keep it, nor store a position that skips events.
		f.links[0].Heal()
		pass(roundTime + time.Second)
		require.NotContains(f, carol.renew(), "0")
		require.Error(f, carol.checkpoint("0", 502))
		require.Error(f, carol.checkpoint("0", 503))

		require.NotContains(f, f.owners()["carol"], "0")
		require.Equal(f, map[string]string{"1": event(99).Offset()}, carol.starts())
	})
}
