package etcdstore

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

func TestOneOfAnOwnersClaimsWins(t *testing.T) {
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
		require.ErrorContains(t, err, "ClaimNext")
		require.Equal(t, []string{"1"}, idsOf(owned))
		require.NoError(t, t.own(s, "ann").Err(), "the first claim lasts")
	})
}

func TestWorkersTakeEachPartitionOnce(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		ids := harness.Partitions(24)
		taken := make(chan string, 6*len(ids))
		var workers sync.WaitGroup
		for _, owner := range []string{"ann", "bob"} {
			s := t.start()
			for range 3 {
				workers.Go(func() {
					for range len(ids) + 1 {
						o, err := s.ClaimNext(t.Context(), t.group, owner, ids)
						if err != nil {
							assert.ErrorIs(t, err, ErrFinished)
							return
						}
						taken <- o.Record().PartitionID
						assert.NoError(t, o.Finish(o.Context()))
					}
				})
			}
		}
		workers.Wait()
		close(taken)
		var all []string
		for id := range taken {
			all = append(all, id)
		}
		require.ElementsMatch(t, ids, all)
	})
}

func TestClaimNextWaitsForUnfinishedPartitions(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		ann, bob, ids := t.start(), t.start(), []string{"b", "a"}
		next := func(s simulatedStore, owner, want string) *Claim {
			o, err := s.ClaimNext(t.within(time.Minute), t.group, owner, ids)
			require.NoError(t, err)
			require.Equal(t, want, o.Record().PartitionID)
			return o
		}
		first := next(ann, "ann", "b")
		require.NoError(t, first.Checkpoint(t.Context(), tenure.At(7)))
		require.NoError(t, next(ann, "ann", "a").Finish(t.Context()))
		_, err := ann.ClaimNext(t.within(time.Minute), t.group, "ann", ids)
		require.ErrorIs(t, err, context.DeadlineExceeded, "another worker of the process has the rest")

		require.NoError(t, ann.Close(t.Context()))
		second := next(bob, "bob", "b")
		start, err := second.Start()
		require.NoError(t, err)
		require.Equal(t, tenure.At(7), start)
		require.Greater(t, second.FencingToken(), first.FencingToken())
		require.NoError(t, second.Finish(t.Context()))
		_, err = bob.ClaimNext(t.Context(), t.group, "bob", ids)
		require.ErrorIs(t, err, ErrFinished)
	})
}
