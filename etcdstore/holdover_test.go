package etcdstore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/record"
)

// A large batch takes several requests, which etcd may apply in any order.
func TestAwaitFormerOwners_ListsAgainIfAnotherClaimWonLater(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		s.session.Manage()

		// The last claim of the batch wins first, and finds no holdover.
		last := claimAll(t.T, s.Store, t.group, "bob", []string{"1"})[0]
		require.NoError(t, s.AwaitFormerOwners(t.within(time.Second), []*Claim{last}))

		// Ann's lease is revoked, which leaves her holdover in force. Then the claim of her partition wins.
		second, err := t.direct.Grant(t.Context(), 10)
		require.NoError(t, err)

		key := s.session.Keys.Key(t.group, record.KindHoldover, record.HoldoverName(1, int64(second.ID)))
		_, err = t.direct.Put(t.Context(), key, `{"owner_id":"ann"}`, clientv3.WithLease(second.ID))
		require.NoError(t, err)

		batch := []*Claim{t.own(s, "bob"), last}
		require.ErrorIs(t, s.AwaitFormerOwners(t.within(5*time.Second), batch), context.DeadlineExceeded)

		// The wait ends when the holdover expires.
		require.NoError(t, s.AwaitFormerOwners(t.within(6*time.Second), batch))
	})
}
