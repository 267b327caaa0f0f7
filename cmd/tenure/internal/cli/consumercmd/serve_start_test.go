package consumercmd

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestLatestStart_IsReadyOnceProgramHasGivenUp(t *testing.T) {
	t.Parallel()

	records, err := groups.Open(etcdtest.Start(t).Client(t), "/test", zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(records.Close)

	// The gateway has no credential for this host.
	group := tenure.Group{Namespace: "shop.invalid", Stream: "orders", Name: "billing"}
	start := newLatestStart(&hubClients{clients: make(map[tenure.Group]openedHub)}, records, zap.NewNop())

	_, err = start.position(t.Context(), group, "0")
	require.Error(t, err)
	require.ErrorContains(t, start.failures.check(t.Context()), "--if-new")

	// The program stops using the group, and never claims again.
	start.failures.groups[group].partitions["0"] = time.Now().Add(-startFailureLife)
	require.NoError(t, start.failures.check(t.Context()))
}
