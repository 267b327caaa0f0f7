package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
)

// A healthy keeper reports one grant, a renewal every third of the TTL, and the trust that remains.
func TestMetrics_ReportRenewals(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)
		require.NoError(t, keeper.Err())

		elapse(time.Minute)

		metrics := testkit.ReadMetrics(t, keeper.Metrics())
		require.InDelta(t, 18, metrics["tenure_lease_renewal_duration_seconds"], 2)
		require.InDelta(t, term.Remaining().Seconds(), metrics["tenure_lease_trust_remaining_seconds"], 0.5)
		require.Equal(t, 1, metrics["tenure_lease_grants_total"])
		require.Zero(t, metrics["tenure_lease_renewal_failures_total"])
	})
}

// A lease that another client revokes counts as one loss, and its replacement as a second grant.
func TestMetrics_ReportReplacedLease(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)

		etcd.deleteLease(awaitTerm(t, keeper))
		elapse(time.Minute)
		require.NoError(t, keeper.Err())

		metrics := testkit.ReadMetrics(t, keeper.Metrics())
		require.Equal(t, 1, metrics[`tenure_lease_losses_total{reason="lease_gone"}`])
		require.Equal(t, 2, metrics["tenure_lease_grants_total"])
	})
}

// An outage is one loss, however long it lasts and however many requests fail.
func TestMetrics_ReportOutage(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)

		// The keeper has lost an earlier lease, for another reason.
		etcd.deleteLease(awaitTerm(t, keeper))
		elapse(time.Minute)
		term := awaitTerm(t, keeper)

		// etcd loses its leader, and has none a minute after the term has ended.
		etcd.failRequests(rpctypes.ErrNoLeader)
		awaitEnd(t, term, tenure.ErrNoLeader)
		require.ErrorIs(t, keeper.Err(), tenure.ErrNoLeader)
		elapse(time.Minute)
		require.ErrorIs(t, keeper.Err(), tenure.ErrNoLeader)

		metrics := testkit.ReadMetrics(t, keeper.Metrics())
		require.Equal(t, 1, metrics[`tenure_lease_losses_total{reason="no_leader"}`])
		require.Zero(t, metrics["tenure_lease_trust_remaining_seconds"])
		require.Greater(t, metrics["tenure_lease_renewal_failures_total"], 1)

		// The keeper recovers, although its backoff has grown.
		etcd.heal()
		elapse(time.Minute)
		require.NoError(t, keeper.Err())
	})
}

// Close ends the term, but a shutdown must not trigger the alerts for lost leases.
func TestMetrics_CloseIsNoLoss(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		term := awaitTerm(t, keeper)

		// The keeper loses one term in an outage, and recovers.
		etcd.failRequests(rpctypes.ErrNoLeader)
		awaitEnd(t, term, tenure.ErrNoLeader)
		etcd.heal()
		elapse(time.Minute)
		require.NoError(t, keeper.Err())

		require.NoError(t, keeper.Close(t.Context()))
		require.ErrorIs(t, keeper.Err(), ErrKeeperClosed)

		// That is still the only loss. One without a reason of its own would count as unreachable.
		metrics := testkit.ReadMetrics(t, keeper.Metrics())
		require.Equal(t, 1, metrics[`tenure_lease_losses_total{reason="no_leader"}`])
		require.Zero(t, metrics[`tenure_lease_losses_total{reason="unreachable"}`])
		require.Zero(t, metrics["tenure_lease_trust_remaining_seconds"])
	})
}
