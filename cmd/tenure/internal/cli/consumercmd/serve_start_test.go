package consumercmd

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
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
	starts := newGroupStarts(newHubClients(hubconn.Credentials{}, nil, zap.NewNop()), records, zap.NewNop(), nil)

	require.Error(t, starts.startAtLatest(t.Context(), group))
	require.ErrorContains(t, starts.failures.check(t.Context()), "--if-new")

	// The program stops using the group, and never claims again.
	starts.failures.groups[group] = failingGroup{latest: time.Now().Add(-startFailureLife)}
	require.NoError(t, starts.failures.check(t.Context()))
}
