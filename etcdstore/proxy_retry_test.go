package etcdstore

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
)

// These tests show why docs/etcd/proxies.md requires that a proxy does not retry requests.

func TestProxyRetry_IsHarmlessWithoutOtherWriter(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start(retryByProxy(10, func() {}))

		// The second copy finds the checkpoint of the first.
		require.NoError(t, s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), putEffect()))
		t.requirePosition(10)
		t.requireEffectPutOnce()
	})
}

func TestProxyRetry_CanApplySetCheckpointTwice(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		// Another client writes between the proxy's two copies.
		s := t.start(retryByProxy(10, func() {
			assert.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99)))
		}))

		// The store knows of one copy, which has lost a race. So it writes again.
		require.NoError(t, s.SetCheckpoint(t.Context(), atOf(t.group, "0", 10), putEffect()))
		t.requirePosition(10)

		effect, err := t.direct.Get(t.Context(), "/effect")
		require.NoError(t, err)
		require.EqualValues(t, 2, effect.Kvs[0].Version)
	})
}

func TestProxyRetry_AppliesOwnersCheckpointOnce(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		// Another client writes between the proxy's two copies.
		s := t.start(retryByProxy(10, func() {
			assert.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 99)))
		}))

		// The other client's checkpoint stays.
		err := t.own(s, "ann").Checkpoint(t.Context(), tenure.At(10), putEffect())
		require.ErrorIs(t, err, tenure.ErrCheckpointConflict)
		t.requirePosition(99)

		// But the store cannot know that the first copy was applied.
		t.requireEffectPutOnce()
		require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
	})
}

// retryByProxy returns an interceptor that acts as a proxy which loses etcd's first response to a checkpoint. It calls
// meanwhile, and sends the request again.
func retryByProxy(sequence int64, meanwhile func()) grpc.UnaryClientInterceptor {
	var hasRetried atomic.Bool

	return func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if hasText(request, fmt.Sprintf(`"sequence_number":%d`, sequence)) && !hasRetried.Swap(true) {
			_ = invoke(ctx, method, request, new(pb.TxnResponse), conn, options...)
			meanwhile()
		}

		return invoke(ctx, method, request, reply, conn, options...)
	}
}
