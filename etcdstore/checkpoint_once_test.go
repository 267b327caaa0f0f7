package etcdstore

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
)

// requirePuts requires that a key was put this many times.
func (t *simulation) requirePuts(key string, want int64) {
	t.Helper()
	found, err := t.direct.Get(t.Context(), key)
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)
	require.Equal(t, want, found.Kvs[0].Version)
}

// The second copy of a checkpoint fails a compare of the caller. Then the compare holds, and the first copy arrives.
func TestCheckpoint_OwnLateCopyIsNoConflict(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		o := t.own(s, "ann")
		late := s.late.hold(`"sequence_number":10`)
		isReady := clientv3.Compare(clientv3.Version("/ready"), ">", 0)
		err := o.Checkpoint(t.Context(), tenure.At(10), clientv3.OpTxn([]clientv3.Cmp{isReady}, nil, nil))
		require.ErrorIs(t, err, tenure.ErrCompareFailed)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		_, err = t.direct.Put(t.Context(), "/ready", "")
		require.NoError(t, err)
		late.deliver()
		t.requirePosition(10)

		require.NoError(t, o.Release(t.Context(), tenure.At(99), clientv3.OpPut("/effect", "")))
		t.requirePosition(99)
		t.requirePuts("/effect", 1)
	})
}

// A checkpoint is applied, its response is lost, and etcd denies the next copy.
func TestCheckpoint_DeniedRetryIsNoConflict(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		var copies atomic.Int64
		o := t.own(t.start(func(
			ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			switch {
			case !hasText(request, `"sequence_number":10`):
				return invoke(ctx, method, request, reply, conn, options...)
			case copies.Add(1) > 1:
				return rpctypes.ErrGRPCPermissionDenied
			}
			_ = invoke(ctx, method, request, reply, conn, options...)
			return status.Error(codes.Unavailable, "connection reset")
		}), "ann")
		err := o.Checkpoint(t.Context(), tenure.At(10))
		require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		require.NoError(t, o.Checkpoint(t.Context(), tenure.At(11)))
		t.requirePosition(11)

		require.NoError(t, o.store.SetCheckpoint(t.Context(), atOf(t.group, "0", 5)))
		require.ErrorIs(t, o.Checkpoint(t.Context(), tenure.At(12)), tenure.ErrCheckpointConflict, "other writes still count")
	})
}

func TestSetCheckpoint_AppliedOnce(t *testing.T) {
	t.Parallel()
	set := func(t *simulation, s simulatedStore) error {
		return s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), clientv3.OpPut("/effect", ""))
	}
	overwrite := func(t *simulation) { require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99))) }
	for name, test := range map[string]func(*simulation, simulatedStore){
		"a copy arrives after the call": func(t *simulation, s simulatedStore) {
			late := s.late.hold(`"sequence_number":10`)
			require.NoError(t, set(t, s))
			overwrite(t)
			late.deliver()
			t.requirePosition(99)
		},
		"another client writes after the read": func(t *simulation, s simulatedStore) {
			late := s.late.hold(`"sequence_number":10`)
			done := make(chan error, 1)
			go func() { done <- set(t, s) }()
			<-late.sent
			overwrite(t)
			late.deliver()
			require.NoError(t, <-done)
			t.requirePosition(10)
		},
		"another client writes between two copies": func(t *simulation, s simulatedStore) {
			first := s.late.hold(`"sequence_number":10`)
			done := make(chan error, 1)
			go func() { done <- set(t, s) }()
			<-first.sent
			second := s.late.hold(`"sequence_number":10`)
			<-second.sent
			first.deliver()
			overwrite(t)
			second.deliver()
			err := <-done
			require.ErrorIs(t, err, tenure.ErrCheckpointConflict)
			require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
			t.requirePosition(99)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				test(t, t.start())
				t.requirePuts("/effect", 1)
			})
		})
	}
}

// After a timeout, the caller reuses its slices while the store still repeats the checkpoint.
func TestCheckpoint_CopiesCallerOperations(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		o := t.own(s, "ann")
		value, put := []byte("first"), clientv3.OpPut("/value", "")
		put.WithValueBytes(value)
		nested := []clientv3.Op{clientv3.OpPut("/nested", "first")}
		s.link.Refuse()
		err := o.Checkpoint(t.within(time.Second), tenure.At(1), put,
			clientv3.OpTxn(nil, nested, []clientv3.Op{clientv3.OpPut("/else", "")}))
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		copy(value, "later")
		nested[0] = clientv3.OpPut("/nested", "later")
		pass(2 * time.Second)
		s.link.Heal()
		require.NoError(t, o.Checkpoint(t.Context(), tenure.At(2)))
		require.Equal(t, "first", string(t.etcd.Value("/value")))
		require.Equal(t, "first", string(t.etcd.Value("/nested")))
	})
}

// A store's lease expires in an outage. Its records are gone, and the checkpoint may be another owner's, which is
// indistinguishable from an operator's command.
func TestCheckpoint_LeaseExpiryNotBlamedOnOperator(t *testing.T) {
	t.Parallel()
	for name, meanwhile := range map[string]func(*simulation){
		"nobody claims": func(*simulation) {},
		"an owner comes and goes": func(t *simulation) {
			require.NoError(t, t.own(t.start(), "bob").Release(t.Context(), tenure.At(50)))
		},
		"two owners come": func(t *simulation) {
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
				o := t.own(s, "ann")
				s.link.Refuse()
				var writing sync.WaitGroup
				var err error
				writing.Go(func() { err = o.Checkpoint(t.Context(), tenure.At(10)) })
				pass(15 * time.Second)
				meanwhile(t)
				s.link.Heal()
				writing.Wait()
				pass(5 * time.Second)
				require.ErrorIs(t, err, tenure.ErrOwnershipLost)
				require.NotContains(t, err.Error(), "operator")
				for _, line := range logged.FilterMessage("partition lost").All() {
					require.Contains(t, line.ContextMap()["reason"], "the lease was lost")
				}
			})
		})
	}
}
