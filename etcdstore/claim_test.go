package etcdstore

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

// An owner claims its partitions again through an isolated etcd node, which does not know that they were taken.
func TestAnOutdatedMemberConfirmsNoClaim(t *testing.T) {
	t.Parallel()
	etcd, group := etcdtest.StartProcesses(t, 3), harness.Group(t)
	follower := (etcd.Leader() + 1) % 3
	others := etcdtest.NewClient(t, slices.Delete(etcd.Endpoints(), follower, follower+1))
	ann := startStore(t, etcdtest.NewClient(t, etcd.Endpoints()[follower:follower+1]),
		harness.StartKeeper(t, others, time.Minute))
	ids := harness.Partitions(2)
	owned := claimAll(t, ann, group, "ann", ids)
	etcd.Isolate(follower)
	take(t, startWithKeeper(t, others), "bob", owned...)

	for _, ids := range [][]string{ids[:1], ids} { // Several claims are merged into one transaction.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		confirmed, _ := ann.Claim(ctx, group, "ann", ids, keep()) // It times out.
		cancel()
		require.Empty(t, confirmed)
	}
	etcd.Heal(follower)
	confirmed, err := ann.Claim(harness.Context(t), group, "ann", ids, keep())
	require.NoError(t, err)
	require.Empty(t, confirmed)
	<-owned[0].Lost()
}
