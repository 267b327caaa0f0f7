package etcdstore

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// An owner claims its partitions again through an isolated etcd node, which does not know that they were taken.
func TestClaim_NotConfirmedByStaleEtcdNode(t *testing.T) {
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
	<-owned[0].Context().Done()
}

func TestClaim_OneConcurrentCallOfOwnerWins(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		var wins atomic.Int64
		var claiming sync.WaitGroup
		for range 8 {
			claiming.Go(func() {
				owned, err := s.Claim(t.Context(), t.group, "ann", []string{"0"}, nil)
				wins.Add(int64(len(owned)))
				if err != nil {
					assert.ErrorIs(t, err, ErrAlreadyClaimed)
				}
			})
		}
		claiming.Wait()
		require.EqualValues(t, 1, wins.Load())

		owned, err := s.Claim(t.Context(), t.group, "ann", []string{"0", "1"}, nil)
		require.ErrorIs(t, err, ErrAlreadyClaimed)
		require.ErrorContains(t, err, "ClaimOptions.Keep")
		require.Equal(t, []string{"1"}, idsOf(owned))
		require.NoError(t, t.own(s, "ann").Err(), "the first claim lasts")
	})
}

func TestStartCheckpoint_ReturnsCopy(t *testing.T) {
	t.Parallel()
	state := tenure.CheckpointState{Arrivals: new(int64(60))}
	claim := &Claim{start: &tenure.Checkpoint{Position: tenure.At(1), State: state}}

	first, _, err := claim.StartCheckpoint()
	require.NoError(t, err)
	*first.State.Arrivals = 0

	second, _, err := claim.StartCheckpoint()
	require.NoError(t, err)
	require.EqualValues(t, 60, *second.State.Arrivals)
}
