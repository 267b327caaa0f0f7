package etcdstore

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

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
	"github.com/tenure-go/tenure/internal/record"
)

// together writes a checkpoint for each partition, in as few requests as possible. wait returns the errors by
// partition.
func together(t *testing.T, s *Store, owned []*Claim, sequence int64) (wait func() map[string]error) {
	t.Helper()
	inFlight := func(n, taking int) {
		s.pipeline.mu.Lock()
		defer s.pipeline.mu.Unlock()
		s.pipeline.inFlight, s.pipeline.taking = n, taking
	}
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight == 0 })
	inFlight(writesInFlight, 0) // nothing is sent
	var mu sync.Mutex
	failed := make(map[string]error)
	var writing sync.WaitGroup
	for _, o := range owned {
		writing.Go(func() {
			if err := o.Checkpoint(harness.Context(t), tenure.At(sequence)); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed[o.record.PartitionID] = err
			}
		})
	}
	awaitPipeline(t, s, func(p *pipeline) bool { return len(p.ready) == len(owned) })
	inFlight(1, 1)
	s.session.Go(s.pipeline.sendAll)
	return func() map[string]error {
		writing.Wait()
		return failed
	}
}

// A request with many checkpoints is held back until newer ones are acknowledged. It changes nothing when it arrives.
func TestCheckpoint_LateBatchIsRejected(t *testing.T) {
	t.Parallel()
	const n = 16 // With more, an HTTP/2 frame boundary would split an ID, which would then be missed.
	cluster, reached := network.StartEtcd(t)
	sent, direct, group := network.NewTxnCounter(), cluster.Client(t), harness.Group(t)
	road := network.NewRoute(t, cluster, sent.OnClient)
	s := startStore(t, road.Client, harness.StartKeeper(t, direct, 10*time.Second))
	owned := claimAll(t, s, group, "owner", harness.Partitions(n))
	const sequence = int64(1)
	require.Empty(t, together(t, s, owned, sequence)())
	before := sent.IDs()

	road.Hold(s.session.Txn)
	wait := together(t, s, owned, sequence+1)
	sent.Wait(t, "checkpoints", func(counts map[string]network.TxnCount) bool { return len(counts) == len(before)+n })
	late := slices.DeleteFunc(sent.IDs(), func(id string) bool { return slices.Contains(before, id) })
	road.AwaitHeld(t, late)
	road.LoseConnection()
	require.Empty(t, wait())
	require.Empty(t, together(t, s, owned, sequence+2)())
	_, was := sequences(t, direct, s, group)
	copies := reached.Sum(late).Copies

	road.Deliver()
	reached.AwaitCopies(t, sent, road, late)
	require.GreaterOrEqual(t, reached.Sum(late).Copies-copies, n)
	numbers, is := sequences(t, direct, s, group)
	for id, number := range numbers {
		require.Equal(t, sequence+2, number, "partition %s", id)
	}
	require.Equal(t, was, is)
}

// Another client writes one of many checkpoints without a fence. Its owner gets a conflict, and the others continue.
func TestCheckpoint_DetectsUnfencedWriteInBatch(t *testing.T) {
	t.Parallel()
	const n, touched = 60, "7"
	cluster, group := etcdtest.Start(t), harness.Group(t)
	client := cluster.Client(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	operator := startStore(t, client, nil)
	owned := claimAll(t, s, group, "owner", harness.Partitions(n))
	const sequence = int64(1)
	require.Empty(t, together(t, s, owned, sequence)())
	require.NoError(t, operator.SetCheckpoint(harness.Context(t), atOf(group, touched, 1000)))

	failed := together(t, s, owned, sequence+1)()
	require.ErrorIs(t, failed[touched], tenure.ErrCheckpointConflict)
	require.Len(t, failed, 1)
	numbers, _ := sequences(t, client, s, group)
	require.Equal(t, int64(1000), numbers[touched])
}

// Another client wrote a checkpoint without a fence, or etcd was restored from an older snapshot. After the first
// conflict, the owner's later checkpoints are rejected too, regardless of how they are batched.
func TestCheckpoint_ConflictPersistsInBatch(t *testing.T) {
	t.Parallel()
	const n, touched = 10, 7
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	owned := claimAll(t, s, group, "owner", harness.Partitions(n))
	const sequence = int64(1)
	require.Empty(t, together(t, s, owned, sequence)())
	o := owned[touched]
	key := s.session.Keys.Key(group, record.KindCheckpoint, o.record.PartitionID)
	found, err := client.Get(harness.Context(t), key)
	require.NoError(t, err)
	_, err = client.Put(harness.Context(t), key, string(found.Kvs[0].Value))
	require.NoError(t, err)

	require.ErrorIs(t, o.Checkpoint(harness.Context(t), tenure.At(sequence+1)), tenure.ErrCheckpointConflict)
	failed := together(t, s, owned, sequence+2)()
	require.ErrorIs(t, failed[o.record.PartitionID], tenure.ErrCheckpointConflict)
	require.Len(t, failed, 1)
}

// The same happens while the owner restarts, and the response to its claim arrives before the checkpoint's. The new
// claim is not affected.
func TestCheckpoint_ConflictDuringRestart(t *testing.T) {
	t.Parallel()
	const n, touched = 10, 7
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct, sent := cluster.Client(t), network.NewTxnCounter()
	s := startStore(t, cluster.Client(t, sent.OnClient), harness.StartKeeper(t, direct, 10*time.Second))
	owned := claimAll(t, s, group, "owner", harness.Partitions(n))
	const sequence = int64(1)
	require.Empty(t, together(t, s, owned, sequence)())
	o := owned[touched]
	key := s.session.Keys.Key(group, record.KindCheckpoint, o.record.PartitionID)
	_, err := direct.Put(harness.Context(t), key, `{"sequence_number":1000}`)
	require.NoError(t, err)

	rejected, goOn := make(chan struct{}), make(chan struct{})
	sent.SetHooks(nil, func(req *pb.TxnRequest) {
		if len(req.GetFailure()) > 0 { // reads the stored checkpoint
			close(rejected)
			<-goOn
		}
	})
	wait := together(t, s, []*Claim{o}, sequence+1)
	<-rejected
	sent.SetHooks(nil, nil)
	owned[touched] = claimAll(t, s, group, "owner", []string{o.record.PartitionID}, &ClaimOptions{Restart: true})[0]
	close(goOn)
	require.ErrorIs(t, wait()[o.record.PartitionID], tenure.ErrCheckpointConflict)
	require.Empty(t, together(t, s, owned, sequence+2)())
}

// A response is lost, and then the user loses write permission. All callers that wait for a checkpoint get the error.
func TestCheckpoint_PermissionErrorReachesAllCallers(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	var denies, copies atomic.Int64
	client := cluster.Client(t, func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			opts ...grpc.CallOption,
		) error {
			switch _, writes := req.(*pb.TxnRequest); {
			case !writes || denies.Load() == 0:
				return invoke(ctx, method, req, reply, conn, opts...)
			case copies.Add(1) == 1:
				return status.Error(codes.Unavailable, "the answer is lost")
			default:
				return rpctypes.ErrGRPCPermissionDenied
			}
		}))
	})
	s := startStore(t, client, harness.StartKeeper(t, cluster.Client(t), 30*time.Second))
	owned := claimAll(t, s, group, "owner", harness.Partitions(10))
	const sequence = int64(1)
	require.Empty(t, together(t, s, owned, sequence)())
	denies.Store(1)
	for range 2 { // the second time nothing is sent but what keeps the first from being applied
		failed := together(t, s, owned, sequence+1)()
		require.Len(t, failed, len(owned))
		for _, err := range failed {
			require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		}
	}
	denies.Store(0)
	require.Empty(t, together(t, s, owned, sequence+2)())
}
