package tenuretest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// Replica is a goroutine that stands for one process of the program.
type Replica struct {
	etcd   *Etcd
	name   string
	client *clientv3.Client

	hasSent atomic.Bool // the program has sent a request through the client
	leases  sync.Map    // the IDs of all leases that etcd has granted to the client

	cancel   context.CancelFunc // cancels the function's context
	returned chan struct{}      // closed when the function has returned

	// connected is canceled to close the client's connections, and to refuse new ones.
	connected  context.Context
	disconnect context.CancelFunc
}

// Go calls run in a new goroutine, with its own client. run must use that client, and return when ctx is canceled. A
// replica that is still running when the test ends is stopped as by [Replica.Stop].
//
// The client makes name the default owner ID, and [Options].LeaseTTL the default TTL. The program's own options take
// precedence. After Stop or Crash, the name can be used again, as by a process that restarts.
//
// If run returns an error, the test fails, unless the replica has crashed or the error says only that ctx was
// canceled. That includes the [tenure.ErrOutcomeUnknown] of a call that the cancellation has cut short.
func (e *Etcd) Go(name string, run func(ctx context.Context, client *clientv3.Client) error) *Replica {
	e.tb.Helper()

	r := &Replica{etcd: e, name: name, returned: make(chan struct{})}
	r.connected, r.disconnect = context.WithCancel(context.Background())
	r.client = e.connect(defaults.Deployment{OwnerID: name, LeaseTTL: e.options.LeaseTTL},
		grpc.WithContextDialer(r.dial), grpc.WithChainUnaryInterceptor(r.intercept))

	// The test's context is canceled before the first cleanup, so all replicas drain concurrently.
	var ctx context.Context
	ctx, r.cancel = context.WithCancel(e.tb.Context())
	e.tb.Cleanup(r.Stop)

	go func() {
		defer close(r.returned)

		err := run(ctx, r.client)
		isExpected := isCleanStop(ctx, err) || r.connected.Err() != nil
		if !isExpected {
			e.tb.Errorf("tenuretest: replica %q has failed: %v", name, err)
			e.fail(fmt.Errorf("replica %q has failed", name))
		}
	}()

	return r
}

// isCleanStop reports whether a replica's result says no more than that it was stopped.
func isCleanStop(ctx context.Context, err error) bool {
	wasCutShort := errors.Is(err, ctx.Err()) && retry.IsOnly(err, ctx.Err(), tenure.ErrOutcomeUnknown)
	return wasCutShort || retry.IsOnlyCancellation(ctx, err)
}

// Stop cancels the replica's context, as SIGTERM would, and waits until its function has returned. A member drains,
// checkpoints and releases its partitions in that time. Stop does nothing if the replica has stopped or crashed.
//
// It fails the test if the function has not returned after [Options].Timeout.
func (r *Replica) Stop() {
	r.etcd.tb.Helper()

	// If the function returns after the timeout, it must not report its error to a test that has ended.
	defer r.disconnect()

	r.cancel()

	select {
	case <-r.returned:
	case <-time.After(r.etcd.options.Timeout):
		r.etcd.tb.Fatalf("tenuretest: replica %q has not returned %v after its context was canceled",
			r.name, r.etcd.options.Timeout)
	}
}

// Wait waits until the replica's function has returned by itself, as that of a job does. It fails the test after
// [Options].Timeout, or as soon as a replica has failed.
func (r *Replica) Wait() {
	r.etcd.tb.Helper()

	r.etcd.await(fmt.Sprintf("wait for replica %q", r.name), func(context.Context) error {
		select {
		case <-r.returned:
			return nil
		default:
			return errors.New("its function has not returned")
		}
	})
}

// Crash ends the replica without a drain, a last checkpoint or a release. The next owners of its partitions repeat the
// events since the stored checkpoints. It takes about a lease TTL, and returns once the replica's leases have expired
// and its function has returned. The other replicas may not have taken over yet, see [Etcd.WaitBalanced].
//
// A goroutine cannot be killed, so Crash cuts the replica off from etcd, to which that looks the same. The handlers
// may continue for up to 0.8 TTL, as on a machine that has lost its network. Their contexts are then canceled, before
// the lease expires. So a handler overlaps with the next owner's only if it ignores its context, as in production.
// The member logs warnings about its lease in that time, and the function's error is ignored.
//
// A fast handler may finish its backlog in that time. To crash at a certain event, let the handler block there until
// its context is canceled. Deferred functions still run: to test what happens without them, kill a real process, see
// [Etcd.Endpoint].
//
// It fails the test if the replica has already stopped or crashed. It also fails if, after [Options].Timeout or when
// another replica fails, the replica has not used its client, or one of its leases, other than that of a grace, still
// has keys. And it fails as [Replica.Stop] does.
func (r *Replica) Crash() {
	r.etcd.tb.Helper()

	action := fmt.Sprintf("crash replica %q", r.name)
	if r.connected.Err() != nil {
		r.etcd.tb.Fatalf("tenuretest: %s: it has already stopped or crashed", action)
	}

	// If the program used another client, it would stay connected, and the test would pass with a graceful stop.
	r.etcd.await(action, r.checkUsesClient)

	// If we revoked the leases, the others would take over while this replica still trusts its own and runs handlers.
	// If we canceled its context or closed its client first, it would tell those handlers to drain.
	r.disconnect()
	r.etcd.await(action, r.checkExpired)

	// On an open client, the program's own requests would wait for a connection.
	_ = r.client.Close()
	r.Stop()
}

// checkUsesClient returns an error until the replica has sent a request through its client.
func (r *Replica) checkUsesClient(context.Context) error {
	if !r.hasSent.Load() {
		return errors.New("its client has sent no request: want a function that uses the client that Etcd.Go passes")
	}

	return nil
}

// checkExpired returns an error while a key is attached to a lease of the replica.
func (r *Replica) checkExpired(ctx context.Context) error {
	all, err := r.etcd.observer.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("read all keys: %w", err)
	}

	for _, kv := range all.Kvs {
		// A grace is meant to outlast the crash.
		_, kind, _, _ := r.etcd.keys.Parse(string(kv.Key))
		if _, isOwn := r.leases.Load(kv.Lease); isOwn && kind != record.KindGrace {
			return fmt.Errorf("the lease of %s has not expired: want a TTL below Options.Timeout", kv.Key)
		}
	}

	return nil
}

// dial opens a connection that lasts until the replica is disconnected.
func (r *Replica) dial(context.Context, string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(r.connected, "tcp", r.etcd.endpoint)
	if err != nil {
		return nil, fmt.Errorf("tenuretest: connect replica %q: %w", r.name, err)
	}

	context.AfterFunc(r.connected, func() { _ = conn.Close() })
	return conn, nil
}

// intercept is a gRPC interceptor that records the client's use and its leases, and shortens the end of a crash.
func (r *Replica) intercept(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	r.hasSent.Store(true)

	// A crashed member's Run would otherwise try for another TTL to revoke the lease that has expired.
	if method == pb.Lease_LeaseRevoke_FullMethodName && r.connected.Err() != nil {
		return rpctypes.ErrGRPCLeaseNotFound
	}

	err := invoke(ctx, method, request, response, conn, options...)
	if granted, isGrant := response.(*pb.LeaseGrantResponse); isGrant && err == nil {
		r.leases.Store(granted.GetID(), true)
	}

	return err
}
