package etcdstore

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
)

// The checkpoints of a batch share a request, but not their outcome: a conflict in one partition fails no other.
func TestCheckpoint_DetectsUnfencedWriteInBatch(t *testing.T) {
	t.Parallel()
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 60)
	require.Empty(t, f.checkpointInBatch(1))

	// An operator sets the checkpoint of one partition.
	operator := startStore(t, f.direct, nil)
	require.NoError(t, operator.SetCheckpoint(harness.Context(t), atOf(f.group, "7", 1000)))

	// Only that partition gets a conflict, and the operator's checkpoint stays.
	failures := f.checkpointInBatch(2)
	require.ErrorIs(t, failures["7"], tenure.ErrCheckpointConflict)
	require.Len(t, failures, 1)
	require.Equal(t, int64(1000), f.stored()["7"])
}

// After a conflict, a claim's later checkpoints are rejected too, regardless of how they are batched. Otherwise its
// handler could undo what an operator has written.
func TestCheckpoint_ConflictPersistsInBatch(t *testing.T) {
	t.Parallel()
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 10)
	require.Empty(t, f.checkpointInBatch(1))
	claim := f.claims[7]

	// Another client puts the checkpoint again. Only its revision changes, which is enough for a conflict.
	found, err := f.direct.Get(harness.Context(t), claim.checkpointKey)
	require.NoError(t, err)
	_, err = f.direct.Put(harness.Context(t), claim.checkpointKey, string(found.Kvs[0].Value))
	require.NoError(t, err)
	require.ErrorIs(t, claim.Checkpoint(harness.Context(t), tenure.At(2)), tenure.ErrCheckpointConflict)

	// The claim's next checkpoint is part of a batch, and is the only one in it that fails.
	failures := f.checkpointInBatch(3)
	require.ErrorIs(t, failures["7"], tenure.ErrCheckpointConflict)
	require.Len(t, failures, 1)
}

// A conflict ends only the claim that sent the checkpoint, even if the store learns of it after a restart.
func TestCheckpoint_ConflictDuringRestart(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 10, sent.OnClient)
	require.Empty(t, f.checkpointInBatch(1))
	first := f.claims[7]

	// Another client overwrites the checkpoint, so etcd rejects the owner's next one. That response is delayed.
	_, err := f.direct.Put(harness.Context(t), first.checkpointKey, `{"sequence_number":1000}`)
	require.NoError(t, err)
	rejection := delayRejection(t, sent)
	calls := f.startBatch([]*Claim{first}, 2)
	<-rejection.held

	// The owner restarts before the response arrives.
	f.claims[7] = claimAll(t, f.store, f.group, "owner", []string{"7"}, &ClaimOptions{Restart: true})[0]
	rejection.deliver()

	// The first claim gets the conflict, and the new one is not affected.
	require.ErrorIs(t, calls.awaitFailures()["7"], tenure.ErrCheckpointConflict)
	require.Empty(t, f.checkpointInBatch(3))
}

// If etcd denies a batch, each of its callers gets the error, and their claims stay valid.
func TestCheckpoint_PermissionErrorReachesAllCallers(t *testing.T) {
	t.Parallel()
	var permission revocablePermission
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 10, permission.onClient)
	require.Empty(t, f.checkpointInBatch(1))

	// The first batch gets no response, and its retry is denied. The second is denied immediately.
	permission.revokeAfterLostRequest()
	for range 2 {
		failures := f.checkpointInBatch(2)
		for _, id := range idsOf(f.claims) {
			require.ErrorIs(t, failures[id], tenure.ErrPermissionDenied, "partition %s", id)
		}
	}

	// With the permission back, the same claims can write again.
	permission.grant()
	require.Empty(t, f.checkpointInBatch(3))
}

// checkpointInBatch writes a checkpoint of each partition in one batch, and returns the errors by partition.
func (f *writerFixture) checkpointInBatch(sequence int64) map[string]error {
	f.t.Helper()
	return f.startBatch(f.claims, sequence).awaitFailures()
}

// startBatch starts a checkpoint for each claim, and makes the pipeline send them in one batch.
func (f *writerFixture) startBatch(claims []*Claim, sequence int64) *concurrentCheckpoints {
	f.t.Helper()
	p := f.store.pipeline
	awaitPipeline(f.t, f.store, func(*pipeline) bool { return p.inFlight == 0 })

	// The pipeline believes that it is at its limit of requests, so all writes queue.
	p.mu.Lock()
	p.inFlight = writesInFlight
	p.mu.Unlock()

	calls := checkpointEach(harness.Context(f.t), claims, sequence)
	awaitPipeline(f.t, f.store, func(*pipeline) bool { return len(p.ready) == len(claims) })

	// One sender takes them all.
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inFlight = 0
	p.dispatch()

	return calls
}

// delayedRejection is etcd's response to a rejected checkpoint, on its way to the store.
type delayedRejection struct {
	held    chan struct{} // closed when etcd has responded
	deliver func()
}

// delayRejection delays the response to the next transaction with an Else branch, from which the store learns why a
// checkpoint was rejected.
func delayRejection(t *testing.T, sent *network.TxnCounter) delayedRejection {
	t.Helper()
	delivered := make(chan struct{})
	rejection := delayedRejection{held: make(chan struct{}), deliver: sync.OnceFunc(func() { close(delivered) })}
	t.Cleanup(rejection.deliver)

	sent.SetHooks(nil, func(request *pb.TxnRequest) {
		if len(request.GetFailure()) > 0 {
			sent.SetHooks(nil, nil)
			close(rejection.held)
			<-delivered
		}
	})

	return rejection
}

// revocablePermission stands for the permission of a client's etcd user to send transactions.
type revocablePermission struct {
	isRevoked atomic.Bool
	losesNext atomic.Bool
}

// revokeAfterLostRequest makes the next transaction fail as if the connection broke, and denies all later ones.
func (p *revocablePermission) revokeAfterLostRequest() {
	p.losesNext.Store(true)
	p.isRevoked.Store(true)
}

func (p *revocablePermission) grant() { p.isRevoked.Store(false) }

// onClient subjects a client to the permission.
func (p *revocablePermission) onClient(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		switch _, isTxn := request.(*pb.TxnRequest); {
		case !isTxn || !p.isRevoked.Load():
			return invoke(ctx, method, request, reply, conn, options...)
		case p.losesNext.Swap(false):
			return status.Error(codes.Unavailable, "connection reset")
		default:
			return rpctypes.ErrGRPCPermissionDenied
		}
	}))
}
