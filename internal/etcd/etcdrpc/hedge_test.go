package etcdrpc

import (
	"cmp"
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure/internal/retry"
)

func TestHedge_IgnoresFailedCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32

		_, took, err := Hedge(t.Context(), afterSecond, func(ctx context.Context) (int, error) {
			if sent.Add(1) == 2 {
				return 0, rpctypes.ErrTimeout
			}

			return 0, retry.Sleep(ctx, time.Minute)
		})

		require.NoError(t, err)
		require.Equal(t, time.Minute, took)
	})
}

func TestHedge_FailsIfAllCopiesFail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32

		_, _, err := Hedge(t.Context(), afterSecond, func(ctx context.Context) (int, error) {
			if sent.Add(1) > 1 {
				return 0, rpctypes.ErrNoLeader
			}

			return 0, retry.Sleep(ctx, time.Minute)
		})

		require.ErrorIs(t, err, rpctypes.ErrNoLeader)
	})
}

func TestHedge_RepeatsRejectedRequestTwice(t *testing.T) {
	t.Parallel()

	// sendsAfter returns how often a request is sent if the first ones fail like this.
	sendsAfter := func(failures int, failure error) (sent int) {
		_, _, _ = Hedge(t.Context(), neverCopy, func(context.Context) (int, error) {
			if sent++; sent <= failures {
				return 0, failure
			}

			return 0, nil
		})

		return sent
	}

	require.Equal(t, 2, sendsAfter(1, rpctypes.ErrGRPCNoLeader))
	require.Equal(t, 2, sendsAfter(1, status.Error(codes.Unknown, textNotPrimary)))
	require.Equal(t, 3, sendsAfter(100, rpctypes.ErrGRPCNoLeader))

	// An overloaded cluster responds like this, and must not get more requests.
	require.Equal(t, 1, sendsAfter(1, rpctypes.ErrGRPCTimeout))
}

func neverCopy(context.Context) error { return context.Canceled }

func TestRequestToken_AvoidsHungNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := &slowNodes{delays: []time.Duration{time.Hour, 0, 0}, password: 70 * time.Millisecond}
		began := time.Now()

		_, err := requestToken(t.Context(), account{name: "app"}, nil, etcd.invoke)
		require.NoError(t, err)
		require.Less(t, time.Since(began), 3*time.Second)
	})
}

// An isolated node holds authentications like a hung one, but passes health checks.
func TestRequestToken_AvoidsIsolatedNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := &slowNodes{delays: []time.Duration{time.Hour, 0, 0}, password: 70 * time.Millisecond, passHealthChecks: true}
		began := time.Now()

		_, err := requestToken(t.Context(), account{name: "app"}, nil, etcd.invoke)
		require.NoError(t, err)
		require.Less(t, time.Since(began), 3*time.Second)
	})
}

// A whole fleet authenticates, which may or may not delay the nodes' other responses.
func TestRequestToken_IsNotCopiedForBacklog(t *testing.T) {
	t.Parallel()

	for _, delays := range [][]time.Duration{{0, 0, 0}, {time.Second / 2, 2 * time.Second, 10 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			etcd := &slowNodes{delays: delays, password: time.Minute}

			_, err := requestToken(t.Context(), account{name: "app"}, nil, etcd.invoke)
			require.NoError(t, err)
			require.EqualValues(t, 1, etcd.authentications.Load())
		})
	}
}

// etcd logs a warning for each probe of no user, so an authentication that takes less than a second sends none.
func TestRequestToken_SendsNoProbesWithinSecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		etcd := &slowNodes{delays: []time.Duration{0, 0, 0}, password: 900 * time.Millisecond}

		_, err := requestToken(t.Context(), account{name: "app"}, nil, etcd.invoke)
		require.NoError(t, err)
		require.EqualValues(t, 1, etcd.requests.Load())
	})
}

func afterSecond(ctx context.Context) error { return retry.Sleep(ctx, time.Second) }

// slowNodes are etcd nodes that get requests round-robin.
type slowNodes struct {
	delays   []time.Duration // of each node's responses
	password time.Duration   // what an authentication takes in addition

	passHealthChecks bool // without a delay

	requests, authentications atomic.Int64
}

func (n *slowNodes) invoke(
	ctx context.Context, _ string, request, _ any, _ *grpc.ClientConn, _ ...grpc.CallOption,
) error {
	delay := n.delays[int(n.requests.Add(1)-1)%len(n.delays)]
	switch credentials, isAuth := request.(*pb.AuthenticateRequest); {
	case !isAuth && n.passHealthChecks:
		return nil
	case !isAuth:
		return retry.Sleep(ctx, delay)
	case credentials.GetName() == "":
		return cmp.Or(retry.Sleep(ctx, delay), rpctypes.ErrGRPCAuthFailed)
	}

	n.authentications.Add(1)

	return retry.Sleep(ctx, delay+n.password)
}
