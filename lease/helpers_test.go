package lease

import (
	"context"
	"errors"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/retry"
)

// The tests of keepers are inside the package, and cannot use testkit/harness, which imports it. These helpers work
// both with a real etcd and in virtual time.

func TestMain(m *testing.M) { etcdtest.Main(m) }

const (
	// testTimeout ends a wait that hangs.
	testTimeout = 30 * time.Second

	// testKey is the key that tests put on a lease.
	testKey = "key"
)

// errUnknown is an error that the keeper cannot classify.
var errUnknown = errors.New("unknown failure")

// testContext returns a context that is canceled after testTimeout.
func testContext(t *testing.T) context.Context {
	t.Helper()
	return contextFor(t, testTimeout)
}

// contextFor returns a context that is canceled after timeout.
func contextFor(t *testing.T, timeout time.Duration) context.Context {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// testSeed returns and logs the seed of a randomized test. TENURE_SEED overrides it.
func testSeed(t *testing.T) uint64 {
	t.Helper()

	seed := uint64(time.Now().UnixNano())
	if given := os.Getenv("TENURE_SEED"); given != "" {
		var err error
		seed, err = strconv.ParseUint(given, 10, 64)
		require.NoError(t, err)
	}

	t.Logf("TENURE_SEED=%d", seed)
	return seed
}

// pause waits for d, or until ctx is canceled.
func pause(ctx context.Context, d time.Duration) { _ = retry.Sleep(ctx, d) }

// await returns the next value from a channel.
func await[T any](t *testing.T, from <-chan T) (value T) {
	t.Helper()

	select {
	case value = <-from:
	case <-time.After(testTimeout):
		t.Fatalf("nothing happened within %v", testTimeout)
	}

	return value
}

// startKeeper starts a keeper on a real etcd, and closes it when the test ends.
func startKeeper(t *testing.T, client *clientv3.Client, ttl time.Duration) *Keeper {
	t.Helper()

	keeper, err := NewKeeper(testContext(t), client, &Options{TTL: ttl, Logger: zaptest.NewLogger(t)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, keeper.Close(context.Background())) })

	return keeper
}

// awaitTerm waits until the keeper has a trusted term.
func awaitTerm(t *testing.T, keeper *Keeper) *Term {
	t.Helper()

	term, err := keeper.Term(testContext(t))
	require.NoError(t, err)
	require.NoError(t, term.Err())

	return term
}

// awaitEnd waits until the term ends, which must be for the given reason.
func awaitEnd(t *testing.T, term *Term, reason error) {
	t.Helper()

	await(t, term.Done())
	require.ErrorIs(t, term.Err(), reason)
}

// awaitRenewal waits until a renewal is confirmed that was sent after the call. The term must stay trusted.
func awaitRenewal(t *testing.T, term *Term) {
	t.Helper()

	ctx := testContext(t)
	target := time.Now().Add(term.ttl - term.margin)
	for trustedUntil(term).Before(target) {
		require.NoError(t, term.Err())
		require.NoError(t, ctx.Err(), "the lease was not renewed")
		pause(ctx, 10*time.Millisecond)
	}
}

// requireRenewedFor requires that the term stays trusted, and its lease is renewed, for at least d.
func requireRenewedFor(t *testing.T, term *Term, d time.Duration) {
	t.Helper()

	for began := time.Now(); time.Since(began) < d; {
		awaitRenewal(t, term)
	}
}

// trustedUntil returns the time at which a term's trust expires, unless a renewal extends it.
func trustedUntil(term *Term) time.Time { return time.Now().Add(term.Remaining()) }

// putKey puts testKey on the term's lease.
func putKey(t *testing.T, client *clientv3.Client, term *Term) {
	t.Helper()

	_, err := client.Put(testContext(t), testKey, "", clientv3.WithLease(term.ID()))
	require.NoError(t, err)
}

// keyExists reports whether etcd has testKey.
func keyExists(t *testing.T, client *clientv3.Client) bool {
	t.Helper()

	found, err := client.Get(testContext(t), testKey)
	require.NoError(t, err)

	return len(found.Kvs) == 1
}

// revokeLease revokes the term's lease, as an operator would.
func revokeLease(t *testing.T, client *clientv3.Client, term *Term) {
	t.Helper()

	_, err := client.Revoke(testContext(t), term.ID())
	require.NoError(t, err)
}

// unaryCall is a client's request to etcd.
type unaryCall struct {
	method   string
	request  any
	response any          // filled in by send
	send     func() error // sends the request, and waits for the response
}

// interceptCalls routes a client's unary calls through intercept. Interceptors that are added later are nearer to etcd.
func interceptCalls(intercept func(context.Context, unaryCall) error) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			send := func() error { return invoke(ctx, method, request, response, conn, options...) }
			return intercept(ctx, unaryCall{method: method, request: request, response: response, send: send})
		}))
	}
}

// withDialOptions replaces a test client's gRPC options with the recommended ones.
func withDialOptions(cfg *clientv3.Config) { cfg.DialOptions = DialOptions() }
