package etcdstore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/etcd/txn"
)

// Confirming a claim writes nothing, but must still be linearizable. An isolated etcd node would otherwise confirm
// partitions that have a new owner (G1).
func TestClaim_NotConfirmedByStaleEtcdNode(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.StartProcesses(t, 3)
	group := harness.Group(t)
	partitions := harness.Partitions(2)

	// Ann's store talks to one follower. Her lease is renewed through the other nodes.
	follower := (etcd.Leader() + 1) % 3
	minority := etcdtest.NewClient(t, etcd.Endpoints()[follower:follower+1])
	majority := etcdtest.NewClient(t, slices.Delete(etcd.Endpoints(), follower, follower+1))
	ann := startStore(t, minority, harness.StartKeeper(t, majority, time.Minute))
	owned := claimAll(t, ann, group, "ann", partitions)

	// The follower is isolated, and does not learn that Bob steals the partitions.
	etcd.Isolate(follower)
	take(t, startWithKeeper(t, majority), "bob", owned...)

	// Ann's claims time out. That holds for a single one, and for several that are merged into one transaction.
	for _, claimed := range [][]string{partitions[:1], partitions} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		confirmed, _ := ann.Claim(ctx, group, "ann", claimed, keep())
		cancel()
		require.Empty(t, confirmed)
	}

	// The follower catches up, and Ann learns of the loss.
	etcd.Heal(follower)
	confirmed, err := ann.Claim(harness.Context(t), group, "ann", partitions, keep())
	require.NoError(t, err)
	require.Empty(t, confirmed)
	<-owned[0].Context().Done()
}

// If several goroutines claim a partition for the same owner, only one gets it. Otherwise they would all handle it.
func TestClaim_OneConcurrentCallOfOwnerWins(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		won := make([][]*Claim, 8)
		errs := errorsOfConcurrentCalls(len(won), func(i int) (err error) {
			won[i], err = s.Claim(t.Context(), t.group, "ann", []string{"0"}, nil)
			return err
		})

		winners := slices.Concat(won...)
		require.Len(t, winners, 1)
		require.NoError(t, winners[0].Err())

		// A call that loses gets no error if its response arrives before the winner's.
		for _, err := range errs {
			if err != nil {
				require.ErrorIs(t, err, ErrAlreadyClaimed)
			}
		}
	})
}

// Without Keep or Restart, claiming a partition that the owner already has is an error that names the remedy. It
// affects neither the existing claim nor the call's other partitions.
func TestClaim_ReportsAlreadyClaimedPartition(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		first := t.own(s, "ann")

		won, err := s.Claim(t.Context(), t.group, "ann", []string{"0", "1"}, nil)
		require.ErrorIs(t, err, ErrAlreadyClaimed)
		require.ErrorContains(t, err, "ClaimOptions.Keep")
		require.Equal(t, []string{"1"}, idsOf(won))

		require.Same(t, first, t.own(s, "ann"))
		require.NoError(t, first.Err())
	})
}

// A claim that finds the lease revoked before the keeper does is repeated under the next lease, instead of failing.
func TestClaim_RetriesUnderNextLease(t *testing.T) {
	t.Parallel()

	for name, partitions := range map[string][]string{
		"only owned partitions":     {"0", "1"},
		"with an unowned partition": {"0", "1", "unowned"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := etcdtest.NewClient(t, etcdtest.Shared())
			group := harness.Group(t)
			keeper := harness.StartKeeper(t, client, time.Minute)
			s := startStore(t, client, keeper)
			before := claimAll(t, s, group, "owner", []string{"0", "1"})

			// The lease is revoked, long before its next renewal.
			term := trustedTerm(t, keeper)
			_, err := client.Revoke(harness.Context(t), term.ID())
			require.NoError(t, err)

			// The claim ends the term and the old claims, and returns new ones.
			after := claimAll(t, s, group, "owner", partitions)
			require.Error(t, term.Err())
			requireLost(t, before...)
			require.NoError(t, after[0].Checkpoint(harness.Context(t), tenure.At(1)))
		})
	}
}

// Claims whose lease is revoked while they are in flight are repeated under the next lease too.
func TestClaim_LeaseRevokedInFlight(t *testing.T) {
	t.Parallel()
	d := startDistantFor(t, 3*time.Second)
	d.own(t, "kept")
	term := trustedTerm(t, d.session.Keeper)

	// The network holds the claims of ten new partitions, and of the one that the owner has.
	partitions := append(harness.Partitions(10), "kept")
	d.cut()
	claim := d.beginClaim(t, partitions, nil)
	d.awaitHeld(t, 10)

	// They reach etcd after the lease was revoked.
	_, err := d.direct.Revoke(harness.Context(t), term.ID())
	require.NoError(t, err)
	d.deliverHeld()

	// The call wins all partitions nevertheless.
	require.NoError(t, claim.wait())
	require.Equal(t, partitions, idsOf(claim.won))
	require.Error(t, term.Err())
	requireKept(t, d.Store, d.group, partitions...)
}

// Claims with different reasons need no more transactions than claims with the same one, and each keeps its reason.
func TestClaim_BatchesDifferentReasons(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	s := startWithKeeper(t, etcdtest.Start(t).Client(t, sent.OnClient))
	group := harness.Group(t)
	partitions := harness.Partitions(8 * txn.DefaultMaxOps)

	// The partitions are claimed with the default reason, and released again.
	withOneReason := countFirstCopies(sent)
	require.NoError(t, s.Release(harness.Context(t), claimAll(t, s, group, "owner", partitions)...))
	require.NotZero(t, withOneReason.Load())

	// Then they are claimed with 36 different reasons.
	explain := func(partition string) (reason, previousOwner string) {
		number, _ := strconv.Atoi(partition)
		return fmt.Sprintf("left by %d", number%36), ""
	}
	withManyReasons := countFirstCopies(sent)
	won := claimAll(t, s, group, "owner", partitions, &ClaimOptions{Explain: explain})
	require.Equal(t, withOneReason.Load(), withManyReasons.Load())

	// Each claim and each stored record has the reason of its partition.
	listed, err := s.ListOwnership(harness.Context(t), group)
	require.NoError(t, err)
	stored := make(map[string]string, len(listed))
	for _, ownership := range listed {
		stored[ownership.PartitionID] = ownership.Reason
	}
	for i, partition := range partitions {
		want, _ := explain(partition)
		require.Equal(t, want, won[i].Record().Reason)
		require.Equal(t, want, stored[partition])
	}
}

// A caller may modify the checkpoint that it gets without changing what later callers get.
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

// countFirstCopies counts a client's transactions that put new records, until it is called again. It ignores retries,
// which a busy machine may cause.
func countFirstCopies(client *network.TxnCounter) *atomic.Int64 {
	var count atomic.Int64
	var mu sync.Mutex
	seen := map[string]bool{}

	client.SetHooks(func(request *pb.TxnRequest) {
		mu.Lock()
		defer mu.Unlock()

		before := len(seen)
		maps.Copy(seen, network.IDsIn(request))
		if len(seen) > before {
			count.Add(1)
		}
	}, nil)

	return &count
}

// With more time the claim would be repeated under the next lease, so the error must tell that the time ran out.
func TestClaim_ReportsTheDeadlineThatMeetsALostLease(t *testing.T) {
	t.Parallel()

	simulate(t, 1, func(t *simulation) {
		// The store waits only a moment for its logger, so the deadline must come sooner.
		ctx := t.within(200 * time.Millisecond)

		// The store logs this after etcd's response, and before it decides whether to repeat the claim.
		core, _ := observer.New(zap.DebugLevel)
		log := zap.New(core, zap.Hooks(func(entry zapcore.Entry) error {
			if entry.Message == "claimed" {
				<-ctx.Done()
			}
			return nil
		}))

		client, _ := t.etcd.Client()
		keeper := t.keeper(client)
		store := startStore(t.T, client, keeper, &Options{Logger: log})
		term, err := keeper.Term(ctx)
		require.NoError(t, err)
		t.etcd.Revoke(int64(term.ID()))

		_, err = store.Claim(ctx, t.group, "a", []string{"0"}, nil)
		require.ErrorIs(t, err, tenure.ErrLeaseGone)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
