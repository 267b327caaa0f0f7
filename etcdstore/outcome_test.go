package etcdstore

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/etcd/txn"
)

// If the response to a claim is lost, the store resends the request and recognizes its own records. Otherwise it would
// take them for another owner's, and the partitions would have no handler.
func TestClaim_LostResponseResolvedByRetry(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	partitions := harness.Partitions(100)

	// etcd applies the claims, but the responses are lost.
	d.holdResponses()
	claim := d.beginClaim(t, partitions, nil)
	d.awaitApplied(t, len(partitions))
	d.breakConnection()

	// The caller gets each partition once, in argument order.
	require.NoError(t, claim.wait())
	require.Equal(t, partitions, idsOf(claim.won))

	// etcd has received further copies, and has applied none of them.
	received := d.server.Sum(d.server.IDs())
	require.Greater(t, received.Copies, len(partitions))
	require.Equal(t, len(partitions), received.Applied)

	// The fences are those of the first copies.
	requireStoreMatchesEtcd(t, d.Store, d.group)
	require.NoError(t, claim.won[99].Checkpoint(harness.Context(t), tenure.At(1)))
}

// A caller that stops waiting for a claim gets ErrOutcomeUnknown, never a guess. It runs no handlers, so the store
// releases whatever the claim has won.
func TestClaim_OutcomeUnknownWhenCanceled(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	partitions := harness.Partitions(10)

	// etcd applies the claims, but the caller gives up before the response arrives.
	d.holdResponses()
	claim := d.beginClaim(t, partitions, nil)
	d.awaitApplied(t, len(partitions))
	err := claim.giveUp()

	require.Empty(t, claim.won)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, tenure.ErrOwnershipLost)

	// The network recovers, and an audit deletes the records.
	d.deliverHeld()
	awaitOwnerships(t, d.near, d.group, 0)
	requireStoreMatchesEtcd(t, d.Store, d.group)
}

// A call that is canceled between its transactions returns the claims that it has won, together with the error.
// Otherwise the store would keep partitions that the caller does not know of.
func TestClaim_PartialSuccessReturnsWinnersAndError(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		delay := t.delayClaimsAfter(8)
		s := t.start(delay.intercept)

		// The store believes that etcd's transactions are small, so it needs many for these claims.
		s.session.Txn.Limits.Reduce(rpctypes.ErrTooManyOps, make([]txn.Cond, 16)...)
		partitions := harness.Partitions(96)

		// etcd answers eight of them, and the network holds the next ones.
		claim := beginClaimOn(t.T, s.Store, t.group, partitions, nil)
		answered := delay.await()

		// The caller gives up. The cancellation does not reach etcd.
		err := claim.giveUp()
		require.Len(t, claim.won, answered)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

		// The held claims arrive late, and win.
		require.Equal(t, txn.MaxRequestsInFlight, delay.deliver())

		// An audit deletes their records, and leaves those that the caller knows of.
		awaitOwnerships(t.T, t.tool, t.group, answered)
		requireKept(t.T, s.Store, t.group, idsOf(claim.won)...)
	})
}

// If the response to a checkpoint is lost, the store resends the request and recognizes its own write. Otherwise it
// would report a conflict with itself.
func TestCheckpoint_LostResponseResolvedByRetry(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := d.own(t, harness.Partitions(writesInFlight)...)

	// etcd applies a checkpoint of each partition, but the responses are lost.
	d.holdResponses()
	checkpoints := beginCall(t, func(ctx context.Context) error { return errors.Join(writeOnEachClaim(ctx, won, 1)...) })
	d.awaitApplied(t, len(won))
	_, revisionsBefore := sequences(t, d.direct, d.Store, d.group)
	d.breakConnection()

	// All calls succeed, and their second copies change nothing.
	require.NoError(t, checkpoints.wait())
	_, revisionsAfter := sequences(t, d.direct, d.Store, d.group)
	require.Equal(t, revisionsBefore, revisionsAfter)

	// The next checkpoints expect the revisions of the first copies.
	for _, claim := range won {
		require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(2)))
	}
}

// A checkpoint must know which revision it replaces. So it waits for the response to the previous one, even if that
// one's caller has given up.
func TestCheckpoint_UnknownOutcomeResolvedBeforeNext(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := d.own(t, "0")[0]

	// etcd applies checkpoint 1, but its caller gives up before the response arrives.
	d.holdResponses()
	first := claim.beginCheckpoint(t, 1)
	d.awaitApplied(t, 1)
	err := first.giveUp()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, err, context.Canceled)

	// Checkpoint 2 queues behind it, and its caller gives up too. It was never sent, so its outcome is known.
	second := claim.beginCheckpoint(t, 2)
	claim.awaitSent(t, 1)
	err = second.giveUp()
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)

	// The response arrives, and checkpoint 3 replaces checkpoint 1 without a conflict.
	d.deliverHeld()
	require.NoError(t, claim.Checkpoint(harness.Context(t), tenure.At(3)))
	require.Equal(t, map[string]int64{"0": 3}, d.positions(t))
}

// If the next owner has replaced the checkpoint, a retry cannot tell whether its first copy was applied. The error
// must not promise that nothing was written.
func TestCheckpoint_OutcomeUnknownIfStolenAndReplaced(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := d.own(t, "0")[0]

	// etcd applies checkpoint 1, and the network holds the response.
	d.holdResponses()
	checkpoint := claim.beginCheckpoint(t, 1)
	d.awaitApplied(t, 1)

	// Another owner steals the partition, and writes checkpoint 2.
	thief := take(t, d.near, "other", claim)[0]
	require.NoError(t, thief.Checkpoint(harness.Context(t), tenure.At(2)))

	// The response is lost, and etcd rejects the retry.
	d.breakConnection()
	err := checkpoint.wait()
	require.ErrorIs(t, err, tenure.ErrOwnershipLost)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.Equal(t, map[string]int64{"0": 2}, d.positions(t))
	require.Empty(t, kept(d.Store, d.group))
}

// If a retry finds a new owner and an unchanged checkpoint, its outcome is known: no copy was applied, and the fence
// rejects those that are still on their way.
func TestCheckpoint_OutcomeKnownIfStolenAndUnchanged(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := d.own(t, "0")[0]

	// The network holds the first copy of a checkpoint, and another owner steals the partition.
	d.cut()
	checkpoint := claim.beginCheckpoint(t, 1)
	held := d.awaitHeld(t, 1)[0]
	take(t, d.near, "other", claim)

	// The store reconnects, and etcd rejects the retry.
	d.breakConnection()
	err := checkpoint.wait()
	require.ErrorIs(t, err, tenure.ErrOwnershipLost)
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)

	// The first copy arrives, and writes nothing either. The retry has taken more than one request.
	sent := d.route.Occurrences(held)
	d.deliverHeld()
	d.server.Wait(t, "the late copy", func(all map[string]network.TxnCount) bool { return all[held].Copies == sent })
	require.Empty(t, d.positions(t))
}

// midCallDelay delays the transactions in the middle of a Claim that sends many, several of them concurrently. It needs
// virtual time: on a busy machine, a transaction could time out, and its retry would be counted as the next one.
type midCallDelay struct {
	t        *simulation
	allowed  int           // how many transactions are answered
	isStuck  chan struct{} // closed when the call has begun as many more as it sends concurrently
	released chan struct{} // closed when the test lets those continue to etcd
	applied  chan bool     // for each of those, whether etcd has applied it

	mu       sync.Mutex
	begun    int // transactions
	answered int // claims
}

// delayClaimsAfter lets etcd answer this many transactions with claims, and holds those that follow.
func (t *simulation) delayClaimsAfter(allowed int) *midCallDelay {
	return &midCallDelay{
		t:        t,
		allowed:  allowed,
		isStuck:  make(chan struct{}),
		released: make(chan struct{}),
		applied:  make(chan bool, txn.MaxRequestsInFlight),
	}
}

// await waits until the call is stuck, and returns the number of claims in the answered transactions.
func (d *midCallDelay) await() (answered int) {
	<-d.isStuck
	return d.answered
}

// deliver lets the held transactions reach etcd, and returns how many of them it has applied.
func (d *midCallDelay) deliver() (applied int) {
	close(d.released)

	for range txn.MaxRequestsInFlight {
		if <-d.applied {
			applied++
		}
	}

	return applied
}

func (d *midCallDelay) intercept(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	if isHeld := d.count(request); !isHeld {
		return invoke(ctx, method, request, reply, conn, options...)
	}

	return detach(ctx, reply, func(ctx context.Context, reply any) error {
		select {
		case <-d.released:
		case <-d.t.Context().Done():
			return context.Canceled
		}

		err := invoke(ctx, method, request, reply, conn)
		response, _ := reply.(*pb.TxnResponse)
		d.applied <- response.GetSucceeded()

		return err
	})
}

// count counts the claims in a request, and reports whether the request must be held.
func (d *midCallDelay) count(request any) (isHeld bool) {
	transaction, _ := request.(*pb.TxnRequest)
	claims := len(network.IDsIn(transaction))
	if claims == 0 {
		return false
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	d.begun++
	if d.begun <= d.allowed {
		d.answered += claims
		return false
	}

	if d.begun == d.allowed+txn.MaxRequestsInFlight {
		close(d.isStuck)
	}

	return true
}
