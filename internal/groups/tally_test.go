package groups

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A turn fails if another planner has written its tally since, and then shows that tally even without a watch. Other
// plans do not depend on tallies.
func TestPlanner_TurnFailsAfterTallyChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		group, ctx := harness.Group(t), harness.Context(t)
		s := startCandidate(t, client)
		p := becomePlanner(t, s, group, "a")
		defer p.Resign(ctx)
		_, err := p.Assignments(ctx)
		require.NoError(t, err)
		watching, stop := context.WithCancel(ctx)
		var watch sync.WaitGroup
		watch.Go(func() { _ = p.WatchTallies(watching, stop) }) // It ends after the first listing.
		watch.Wait()

		granted, err := client.Grant(ctx, 600)
		require.NoError(t, err)
		put := func(stream, value string, lease clientv3.LeaseID) string {
			sibling := group
			sibling.Stream = stream
			_, err := client.Put(ctx, s.Store.Session.Keys.Tally(sibling), value, clientv3.WithLease(lease))
			require.NoError(t, err)
			return s.Store.Session.Keys.Tally(sibling)
		}
		key := put("live", `{"pods":{"a":2}}`, granted.ID)
		put("copied", `{"pods":{"a":3}}`, clientv3.NoLease)
		put("corrupt", `{"pods":{"a":-1}}`, granted.ID)
		own := Tally{Pods: map[string]int{"a": 1}}
		plan := Plan{Assignments: byOwner{"a": assignTo("0")}, Tally: &own, Turn: p.Tallies().Revision}
		require.ErrorIs(t, p.Assign(ctx, plan), ErrOutOfTurn)
		require.Equal(t, map[string]Tally{key: {Pods: map[string]int{"a": 2}}}, p.Tallies().Others)
		require.Zero(t, p.Tallies().Own)

		plan.Turn = p.Tallies().Revision
		require.NoError(t, p.Assign(ctx, plan))
		require.Equal(t, own, p.Tallies().Own)
		put("live", `{"pods":{"a":0}}`, granted.ID)
		require.NoError(t, p.Assign(ctx, Plan{Assignments: byOwner{"a": assignTo()}, Tally: &own}))

		// This is how etcd answers the second copy of a write whose response was lost.
		p.fence--
		require.ErrorIs(t, p.Assign(ctx, Plan{Tally: &Tally{Pods: map[string]int{"a": 2}}}), ErrNotPlanner)
		require.Zero(t, p.Tallies().Own, "the stored tally is unknown")
	})
}
