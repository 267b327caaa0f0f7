package etcdstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Close revokes the lease only after the checkpoints in flight. Otherwise the fence would reject them, and the next
// owners would repeat their events.
func TestClose_WaitsForWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := d.own(t, harness.Partitions(20)...)

	// Each partition has a checkpoint that the network holds, or that waits for a free request.
	d.cut()
	checkpoints := beginCall(t, func(ctx context.Context) error { return errors.Join(writeOnEachClaim(ctx, won, 1)...) })
	awaitPipeline(t, d.Store, func(p *pipeline) bool { return p.active == len(won) })

	// The store begins to close, and only then does the network recover.
	closing := beginCall(t, d.Close)
	awaitClosing(t, d.Store)
	d.deliverHeld()

	require.NoError(t, closing.wait())
	require.NoError(t, checkpoints.wait())
	require.Len(t, d.positions(t), len(won))
}

// Close also waits for a checkpoint whose caller has given up, and the store keeps resending it.
func TestClose_WaitsForAbandonedWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := d.own(t, "0")[0]

	// The network holds a checkpoint, and its caller gives up.
	d.cut()
	checkpoint := claim.beginCheckpoint(t, 1)
	claim.awaitSent(t, 0)
	require.ErrorIs(t, checkpoint.giveUp(), tenure.ErrOutcomeUnknown)

	// The store begins to close. The connection breaks, so only a retry can write the checkpoint.
	closing := beginCall(t, d.Close)
	awaitClosing(t, d.Store)
	d.breakConnection()

	require.NoError(t, closing.wait())
	require.Equal(t, map[string]int64{"0": 1}, d.positions(t))
}

// With a canceled context, Close stops waiting for writes that get no response, and still revokes the lease. Each
// caller learns whether its write may have been applied.
func TestClose_CanceledWithWritesInFlight(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := d.own(t, "0", "1")

	// The network holds a checkpoint and a claim. A second checkpoint is queued behind the first.
	d.cut()
	sent := won[0].beginCheckpoint(t, 1)
	d.awaitHeld(t, 1)
	queued := won[0].beginCheckpoint(t, 2)
	won[0].awaitSent(t, 1)
	claim := d.beginClaim(t, []string{"2"}, nil)
	d.awaitHeld(t, 2)

	// Close releases the partitions nevertheless.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, d.Close(canceled))
	requireKept(t, d.near, d.group)

	// The outcomes of the requests that were sent are unknown.
	for _, err := range []error{sent.wait(), claim.wait()} {
		require.ErrorIs(t, err, tenure.ErrClosed)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	}

	// The queued checkpoint was certainly not written.
	err := queued.wait()
	require.ErrorIs(t, err, tenure.ErrClosed)
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)

	// The store is fully closed: another Close does nothing, and new writes are rejected.
	require.NoError(t, d.Close(t.Context()))
	_, err = d.Claim(harness.Context(t), d.group, "owner", []string{"3"}, nil)
	require.ErrorIs(t, err, tenure.ErrClosed)
	require.ErrorIs(t, won[1].Checkpoint(harness.Context(t), tenure.At(1)), tenure.ErrClosed)
	require.ErrorIs(t, d.SetCheckpoint(harness.Context(t), atOf(d.group, "1", 1)), tenure.ErrClosed)
}

// A call that began before Close cannot queue a write after Close has waited for all writes. A pipeline that belongs to
// another store keeps running, and would send it.
func TestClose_RejectsWritesAfterDrain(t *testing.T) {
	t.Parallel()

	// The store shares another store's pipeline.
	client := etcdtest.Start(t).Client(t)
	s, err := startStore(t, client, nil).withKeeper(harness.StartKeeper(t, client, 10*time.Second))
	require.NoError(t, err)
	claim := claimAll(t, s, harness.Group(t), "owner", []string{"0"})[0]

	// A call begins. Close finds no writes, ends the session, and waits for that call.
	call, err := s.session.Begin(t.Context())
	require.NoError(t, err)
	closing := beginCall(t, s.Close)
	<-s.session.Context().Done()

	// Only now does the call get to its write.
	require.ErrorIs(t, s.enqueue(&write{claim: claim, queue: &claim.queue}), tenure.ErrClosed)
	call.Done()
	require.NoError(t, closing.wait())
}

// A claim waits for a valid lease without a time limit, so closing the store must end that wait.
func TestClose_UnblocksClaimWaitingForLease(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	keeper := harness.StartKeeper(t, client, time.Second)
	s := startStore(t, client, keeper)
	term := trustedTerm(t, keeper)

	// etcd goes down, and trust in the lease ends.
	cluster.Node(0).Stop()
	<-term.Done()

	// The store stops, as it does in Close before the keeper revokes the lease.
	claim := beginClaimOn(t, s, harness.Group(t), []string{"0"}, nil)
	s.stop(harness.Context(t))
	require.ErrorIs(t, claim.wait(), tenure.ErrClosed)

	// The test's cleanup needs etcd to revoke the lease.
	cluster.Node(0).Restart()
}

// awaitClosing waits until a store has begun to close.
func awaitClosing(t *testing.T, s *Store) {
	t.Helper()
	require.Eventually(t, func() bool {
		call, err := s.session.Begin(t.Context())
		if err == nil {
			call.Done()
		}

		return errors.Is(err, tenure.ErrClosed)
	}, harness.Timeout, time.Millisecond)
}
