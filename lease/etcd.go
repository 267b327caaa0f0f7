package lease

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcdrpc"
)

// etcd sends the keeper's requests and classifies their errors. Tests of the time logic use a fake.
type etcd interface {
	grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error)

	// shortestTTL returns the shortest TTL that etcd grants.
	shortestTTL(ctx context.Context) (time.Duration, error)

	// keepAlive sends one renewal and waits for the response. A TTL of zero or less means that the lease does not exist.
	// If viaProxy is true, the response may come from a proxy and refer to an earlier renewal.
	keepAlive(ctx context.Context, id clientv3.LeaseID) (response *pb.LeaseKeepAliveResponse, viaProxy bool, err error)

	// timeToLive returns the lease's remaining TTL. A negative TTL means that the lease does not exist.
	timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error)

	// read performs linearizable reads at one revision.
	read(ctx context.Context, reads []clientv3.Op) (*clientv3.TxnResponse, error)

	revoke(ctx context.Context, id clientv3.LeaseID) error

	// close is called once, after the last renewal.
	close()
}

// A client with a password hedges a request that gets no response within minCopyDelay. The delay doubles with each
// copy.
const (
	minCopyDelay = 250 * time.Millisecond
	maxCopies    = 4
)

// requests implements etcd with an etcd client. For leases it uses the client's connection directly. The client's own
// methods retry while etcd is unavailable (KeepAliveOnce without a backoff) and then return the caller's deadline
// instead of the cause.
type requests struct {
	shared *shared
	leases pb.LeaseClient
	keys   clientv3.KV

	hasPassword bool // if so, the client would authenticate for each gRPC stream
}

func newRequests(client *clientv3.Client) *requests {
	shared := share(client)

	return &requests{
		shared:      shared,
		leases:      pb.NewLeaseClient(shared.conn),
		keys:        etcdrpc.KV(client, shared.conn),
		hasPassword: etcdrpc.HasPassword(client),
	}
}

func (r *requests) grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	granted, err := r.leases.LeaseGrant(
		clientv3.WithRequireLeader(ctx), &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
	return granted, r.failure(ctx, err)
}

// read uses the client's KV, which may add a prefix to each key. The user may not have access to any other key.
func (r *requests) read(ctx context.Context, reads []clientv3.Op) (*clientv3.TxnResponse, error) {
	send := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return r.keys.Txn(clientv3.WithRequireLeader(ctx)).Then(reads...).Commit()
	}

	// These renewals do not stay on a connection that has responded, as those on a keepalive stream do. See hedge.
	if r.hasPassword {
		response, err := hedge(ctx, send)
		return response, r.failure(ctx, err)
	}

	response, err := send(ctx)
	return response, r.failure(ctx, err)
}

func (r *requests) timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	response, err := r.leases.LeaseTimeToLive(
		clientv3.WithRequireLeader(ctx), &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	return response, r.failure(ctx, err)
}

func (r *requests) revoke(ctx context.Context, id clientv3.LeaseID) error {
	_, err := r.leases.LeaseRevoke(clientv3.WithRequireLeader(ctx), &pb.LeaseRevokeRequest{ID: int64(id)})
	return r.failure(ctx, err)
}

// failure classifies err. It also resets gRPC's connection backoff, which grows to two minutes regardless of the
// lease's TTL. The keeper has its own backoff.
func (r *requests) failure(ctx context.Context, err error) error {
	err = etcdrpc.Classify(clientv3.ContextError(ctx, err))
	if errors.Is(err, tenure.ErrUnreachable) && ctx.Err() == nil {
		r.shared.client.ActiveConnection().ResetConnectBackoff()
	}

	return err
}

// hedge sends a request, followed by copies until a response arrives, and returns the first response. The client uses
// its connections round-robin, so a copy avoids an unresponsive one. Without hedging, if one of two connections is
// unresponsive, each renewal on the healthy one would be followed by a read on the other.
func hedge[T any](ctx context.Context, send func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		response T
		err      error
	}

	// There is room for every copy, so the slower ones do not block after hedge has returned.
	results := make(chan result, maxCopies)
	delay := minCopyDelay

	for copies := 1; ; copies++ {
		go func() {
			response, err := send(ctx)
			results <- result{response: response, err: err}
		}()

		var next <-chan time.Time
		if copies < maxCopies {
			next = time.After(delay)
		}

		select {
		case first := <-results:
			return first.response, first.err
		case <-next:
			delay *= 2
		}
	}
}

func (r *requests) close() { r.shared.release() }
