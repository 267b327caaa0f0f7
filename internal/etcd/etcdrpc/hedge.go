package etcdrpc

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/tenure-go/tenure/internal/retry"
)

// hedgeCopies is the number of copies. One of them reaches a healthy node even if two of five hang.
const hedgeCopies = 3

// maxRepeats is how often a rejected request is sent to the next node. That gets past two of five.
const maxRepeats = 2

// Hedge sends a request, and also copies of it if awaitCopies returns nil before the response arrives. It returns the
// request's result, or that of a copy that succeeds first, and how long that one took. It cancels the others, and waits
// for them. If all copies fail, so does Hedge. If a node rejects a request because it has no leader, that is repeated
// immediately.
//
// The copies are sent together, because the client uses its connections round-robin for all requests of the process.
// Suppose that one of three nodes hangs, and the process writes two checkpoints between one copy and the next. Every
// copy would then go to that node. Consecutive requests go to different ones.
func Hedge[T any](
	ctx context.Context, awaitCopies func(context.Context) error, send func(context.Context) (T, error),
) (response T, took time.Duration, err error) {
	var sending sync.WaitGroup
	defer sending.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var first sync.Once
	var failedCopies atomic.Int32

	try := func(isCopy bool) {
		sent := time.Now()
		received, failure := send(ctx)

		// Suppose that a renewal is three requests, and one of three nodes rejects its read. If we left the retry to the
		// caller, it would send three requests again, and each of its reads would go to that node.
		for repeats := 0; isRejectedByNode(failure) && repeats < maxRepeats; repeats++ {
			received, failure = send(ctx)
		}

		// One copy may reach a node that has no leader, while the others succeed a moment later.
		if isCopy && failure != nil && failedCopies.Add(1) < hedgeCopies {
			return
		}

		first.Do(func() {
			response = received
			took = time.Since(sent)
			err = failure
			cancel()
		})
	}

	sending.Go(func() {
		if awaitCopies(ctx) != nil {
			return
		}

		for range hedgeCopies {
			sending.Go(func() { try(true) })
		}
	})

	try(false)

	return response, took, err
}

const (
	// probes are enough consecutive requests to reach each node of a cluster of five.
	probes = 5

	// A node is idle if it responds to a health check within idleResponse, and hung if not within hungResponse.
	idleResponse = 100 * time.Millisecond
	hungResponse = time.Second
)

// awaitHungNode returns nil once one etcd node hangs while another is idle, or an error if ctx is canceled first. It
// checks that after a second, and then less and less often. It is for requests that cost too much to be copied merely
// because they are late.
func awaitHungNode(ctx context.Context, conn *grpc.ClientConn, invoke grpc.UnaryInvoker) error {
	for delay := hungResponse; ; delay *= 2 {
		if err := retry.Sleep(ctx, delay); err != nil {
			return err
		}

		if hasHungNode(ctx, conn, invoke) {
			return ctx.Err()
		}
	}
}

func hasHungNode(ctx context.Context, conn *grpc.ClientConn, invoke grpc.UnaryInvoker) bool {
	fastest, isOneSilent := probeNodes(ctx, func(ctx context.Context) bool {
		return invoke(ctx, grpc_health_v1.Health_Check_FullMethodName,
			&grpc_health_v1.HealthCheckRequest{}, &grpc_health_v1.HealthCheckResponse{}, conn) == nil
	})

	if isOneIdle := fastest < idleResponse; isOneSilent || !isOneIdle {
		return isOneIdle
	}

	// A node passes health checks while it is isolated or being defragmented, and while its disk stalls. An authentication
	// of no user waits there like a real one, but costs no password check. It needs a quorum, so it takes longer.
	fastest, isOneSilent = probeNodes(ctx, func(ctx context.Context) bool {
		return PasswordRefused(
			invoke(ctx, pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{}, &pb.AuthenticateResponse{}, conn))
	})

	return isOneSilent && fastest < hungResponse/2
}

// probeNodes sends a probe to each node. It returns the time until the first success, which is at most hungResponse,
// and whether a probe had no response by then.
func probeNodes(ctx context.Context, succeeds func(context.Context) bool) (fastest time.Duration, isOneSilent bool) {
	sent := time.Now()
	ctx, cancel := context.WithTimeout(ctx, hungResponse)
	defer cancel()

	fastest = hungResponse

	var first sync.Once
	var checking sync.WaitGroup
	for range probes {
		checking.Go(func() {
			if succeeds(ctx) {
				first.Do(func() { fastest = time.Since(sent) })
			}
		})
	}

	checking.Wait()

	return fastest, time.Since(sent) >= hungResponse
}
