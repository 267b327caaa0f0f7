package etcdstore

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
)

// A checkpoint with an unknown outcome may be applied after its call has returned. The owner's next write recognizes
// it. Otherwise the owner would take it for an operator's, and its claim would end with a conflict.
func TestCheckpoint_OwnLateCopyIsNoConflict(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		claim := t.own(s, "ann")

		// The network delays the first copy of checkpoint 10. Its retry fails a compare of the caller.
		late := s.delayCheckpointCopy(10)
		isReady := clientv3.Compare(clientv3.Version("/ready"), ">", 0)
		err := claim.Checkpoint(t.Context(), tenure.At(10), clientv3.OpTxn([]clientv3.Cmp{isReady}, nil, nil))
		require.ErrorIs(t, err, tenure.ErrCompareFailed)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

		// The compare becomes true, so etcd applies the first copy when it arrives.
		_, err = t.direct.Put(t.Context(), "/ready", "")
		require.NoError(t, err)
		late.deliver()
		t.requirePosition(10)

		// The owner's next write finds that checkpoint, and is sent again to replace it. Its operation is applied once.
		require.NoError(t, claim.Release(t.Context(), tenure.At(99), putEffect()))
		t.requirePosition(99)
		t.requireEffectPutOnce()
	})
}

// If etcd denies a retry, the store cannot learn that the first copy was applied. The owner's next write recognizes it.
func TestCheckpoint_DeniedRetryIsNoConflict(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		claim := t.own(t.start(loseResponseThenDeny(`"sequence_number":10`)), "ann")

		// Checkpoint 10 is applied, its response is lost, and etcd denies the retry.
		err := claim.Checkpoint(t.Context(), tenure.At(10))
		require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

		// The next checkpoint finds a revision that it does not expect, and succeeds nevertheless.
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(11)))
		t.requirePosition(11)
	})
}

// After an unknown outcome, a claim excuses only that write. Any other is still a conflict, even from the same store.
func TestCheckpoint_DeniedRetryHidesNoLaterConflict(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start(loseResponseThenDeny(`"sequence_number":10`))
		claim := t.own(s, "ann")

		// The outcome of checkpoint 10 is unknown, and checkpoint 11 replaces it.
		require.ErrorIs(t, claim.Checkpoint(t.Context(), tenure.At(10)), tenure.ErrOutcomeUnknown)
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(11)))

		// The program sets the checkpoint without its claim.
		require.NoError(t, s.SetCheckpoint(t.Context(), atOf(t.group, "0", 5)))
		require.ErrorIs(t, claim.Checkpoint(t.Context(), tenure.At(12)), tenure.ErrCheckpointConflict)
	})
}

// A tool's checkpoint has no fence, but it has an expected revision. So a late copy neither overwrites a newer
// checkpoint nor repeats its operations.
func TestSetCheckpoint_AppliedOnce(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		// The network delays the first copy of checkpoint 10. Its retry succeeds, and another client writes 99.
		late := s.delayCheckpointCopy(10)
		require.NoError(t, s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), putEffect()))
		require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99)))

		// The first copy arrives, and must change nothing.
		late.deliver()
		t.requirePosition(99)
		t.requireEffectPutOnce()
	})
}

// If etcd rejects the only copy of a tool's checkpoint, nothing was applied, so the store tries again: the last write
// wins.
func TestSetCheckpoint_AppliedOnceAfterLosingRace(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		// The call has read the revision to expect, and the network delays its write.
		late := s.delayCheckpointCopy(10)
		var call errgroup.Group
		call.Go(func() error { return s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), putEffect()) })
		<-late.sent

		// Another client's write reaches etcd first.
		require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99)))
		late.deliver()

		// The call replaces that checkpoint.
		require.NoError(t, call.Wait())
		t.requirePosition(10)
		t.requireEffectPutOnce()
	})
}

// If a retry finds another client's checkpoint, the first copy may have been applied before it. Another try could apply
// the operations twice, so the call reports an unknown outcome instead.
func TestSetCheckpoint_AppliedOnceIfOverwrittenBeforeRetry(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		// The network delays the first copy of checkpoint 10 until it has timed out, and then the retry too.
		first := s.delayCheckpointCopy(10)
		var call errgroup.Group
		call.Go(func() error { return s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), putEffect()) })
		<-first.sent
		retry := s.delayCheckpointCopy(10)
		<-retry.sent

		// etcd applies the first copy, and another client overwrites it before the retry arrives.
		first.deliver()
		require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99)))
		retry.deliver()

		// The call gives up, and the other client's checkpoint stays.
		err := call.Wait()
		require.ErrorIs(t, err, tenure.ErrCheckpointConflict)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		t.requirePosition(99)
		t.requireEffectPutOnce()
	})
}

// The store keeps sending a checkpoint after its call has returned, so it must not share memory with the caller.
func TestCheckpoint_CopiesCallerOperations(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		claim := t.own(s, "ann")

		// Two operations refer to slices of the caller: a put to its value, and a transaction to its branch.
		value := []byte("first")
		put := clientv3.OpPut("/value", "")
		put.WithValueBytes(value)
		branch := []clientv3.Op{clientv3.OpPut("/nested", "first")}
		nested := clientv3.OpTxn(nil, branch, []clientv3.Op{clientv3.OpPut("/else", "")})

		// The call times out in an outage, and the caller reuses both slices while the store retries.
		s.link.Refuse()
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1), put, nested), tenure.ErrOutcomeUnknown)
		copy(value, "later")
		branch[0] = clientv3.OpPut("/nested", "later")
		pass(2 * time.Second)

		// The outage ends. The next checkpoint waits for the first, which is applied with its original operations.
		s.link.Heal()
		require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(2)))
		require.Equal(t, "first", string(t.etcd.Value("/value")))
		require.Equal(t, "first", string(t.etcd.Value("/nested")))
	})
}

// After a lease has expired, its records are gone and the checkpoint may be another owner's. An operator's command
// leaves the same traces, so the store must report the lost lease instead of blaming an operator.
func TestCheckpoint_LeaseExpiryNotBlamedOnOperator(t *testing.T) {
	t.Parallel()
	for name, meanwhile := range map[string]func(*simulation){
		"the partition stays unowned": func(*simulation) {},
		"an owner comes and goes": func(t *simulation) {
			require.NoError(t, t.own(t.start(), "bob").Release(t.Context(), tenure.At(50)))
		},
		"a second owner follows": func(t *simulation) {
			require.NoError(t, t.own(t.start(), "bob").Release(t.Context(), tenure.At(50)))
			t.own(t.start(), "cat")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				s := t.start()
				core, logged := observer.New(zap.WarnLevel)
				s.session.Log = zap.New(core)
				claim := t.own(s, "ann")

				// A checkpoint waits in an outage that outlasts the lease.
				s.link.Refuse()
				var call errgroup.Group
				call.Go(func() error { return claim.Checkpoint(t.Context(), tenure.At(10)) })
				pass(15 * time.Second)
				meanwhile(t)

				// The outage ends, and the fence rejects the checkpoint.
				s.link.Heal()
				err := call.Wait()
				require.ErrorIs(t, err, tenure.ErrOwnershipLost)
				require.NotContains(t, err.Error(), "operator")

				// The log names the true reason too, and a new lease adds no other.
				pass(5 * time.Second)
				warnings := logged.FilterMessage("partition lost").All()
				require.Len(t, warnings, 1)
				require.Contains(t, warnings[0].ContextMap()["reason"], "the lease was lost")
			})
		})
	}
}

// putEffect returns an operation for a checkpoint. The version of its key counts how often it was applied.
func putEffect() clientv3.Op { return clientv3.OpPut("/effect", "") }

// requireEffectPutOnce requires that etcd has applied [putEffect] exactly once.
func (t *simulation) requireEffectPutOnce() {
	t.Helper()
	found, err := t.direct.Get(t.Context(), "/effect")
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)
	require.Equal(t, int64(1), found.Kvs[0].Version)
}

// loseResponseThenDeny returns an interceptor for the transactions that contain a text. The first reaches etcd, but its
// response is lost. All later ones are denied.
func loseResponseThenDeny(text string) grpc.UnaryClientInterceptor {
	var copies atomic.Int64

	return func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		switch {
		case !hasText(request, text):
			return invoke(ctx, method, request, reply, conn, options...)
		case copies.Add(1) == 1:
			_ = invoke(ctx, method, request, reply, conn, options...)
			return status.Error(codes.Unavailable, "connection reset")
		default:
			return rpctypes.ErrGRPCPermissionDenied
		}
	}
}
