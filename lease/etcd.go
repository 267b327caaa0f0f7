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
	//
	// A late request is copied, but not before slack has passed.
	keepAlive(
		ctx context.Context, id clientv3.LeaseID, slack time.Duration,
	) (response *pb.LeaseKeepAliveResponse, viaProxy bool, err error)

	// timeToLive returns the lease's remaining TTL. It is negative if the lease is overdue, or if the etcd node does not
	// know it. In that case, the granted TTL is 0.
	timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error)

	// read performs linearizable reads at one revision. slack is as for keepAlive. took is how long the copy that has
	// succeeded took, so it does not include a wait for a hung node.
	read(
		ctx context.Context, reads []clientv3.Op, slack time.Duration,
	) (response *clientv3.TxnResponse, took time.Duration, err error)

	revoke(ctx context.Context, id clientv3.LeaseID) error

	// revokeWithCopies is revoke, but copies a late request.
	revokeWithCopies(ctx context.Context, id clientv3.LeaseID) error

	// grantWithCopies is grant, but copies a late request. The leases of the other copies expire.
	grantWithCopies(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error)

	// writeWithCopies applies operations in one transaction, and copies a request that is late for a lease of this TTL.
	writeWithCopies(ctx context.Context, ops []clientv3.Op, ttl time.Duration) error

	// close is called once, after the last renewal.
	close()
}

// requests implements etcd with an etcd client. For leases it uses the client's connection directly. The client's own
// methods retry while etcd is unavailable (KeepAliveOnce without a backoff) and then return the caller's deadline
// instead of the cause.
type requests struct {
	shared *shared
	leases pb.LeaseClient
	keys   clientv3.KV

	hasPassword bool // if so, the client would authenticate for each gRPC stream

	hedging hedging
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

// grant returns a lease whose TTL holds on every etcd node.
//
// Each node raises a short TTL to its own minimum, which depends on its election timeout. The grant reports the figure
// of the node that was asked, but renewals and the expiry use the leader's. If we asked for 10 s and trusted a grant of
// 15 s, the leader could delete the lease 5 s early. So a TTL counts only if we have asked for it.
func (r *requests) grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	for {
		asked := max(ttl, knownShortestTTL(r.shared.client))
		granted, err := r.grantOnce(ctx, asked)

		raised := time.Duration(granted.GetTTL()) * time.Second
		if err != nil || raised <= asked {
			return granted, err
		}

		// If the revocation fails, the lease expires. It has no keys.
		_ = r.revoke(ctx, clientv3.LeaseID(granted.GetID()))

		rememberShortestTTL(r.shared.client, raised)
		ttl = raised
	}
}

func (r *requests) grantOnce(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	sent := time.Now()
	granted, err := r.leases.LeaseGrant(
		etcdrpc.RequireLeader(ctx), &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
	if err == nil {
		r.hedging.observeGrant(time.Since(sent))
	}

	return granted, r.failure(ctx, err)
}

// read uses the client's KV, which may add a prefix to each key. The user may not have access to any other key.
func (r *requests) read(
	ctx context.Context, reads []clientv3.Op, slack time.Duration,
) (*clientv3.TxnResponse, time.Duration, error) {
	send := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return r.keys.Txn(etcdrpc.RequireLeader(ctx)).Then(reads...).Commit()
	}

	if r.hedging.isReading.Swap(true) {
		sent := time.Now()
		response, err := send(ctx)
		return response, time.Since(sent), r.failure(ctx, err)
	}

	defer r.hedging.isReading.Store(false)

	awaitCopies := func(ctx context.Context) error { return r.hedging.awaitCopies(ctx, slack) }
	response, took, err := etcdrpc.Hedge(ctx, awaitCopies, send)
	if err == nil {
		r.hedging.observeRead(took)
	}

	return response, took, r.failure(ctx, err)
}

func (r *requests) timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	response, err := r.leases.LeaseTimeToLive(
		etcdrpc.RequireLeader(ctx), &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	return response, r.failure(ctx, err)
}

func (r *requests) revoke(ctx context.Context, id clientv3.LeaseID) error {
	_, err := r.leases.LeaseRevoke(etcdrpc.RequireLeader(ctx), &pb.LeaseRevokeRequest{ID: int64(id)})
	return r.failure(ctx, err)
}

// revokeWithCopies sends its copies halfway through the shortest attempt, or later if etcd is slow.
func (r *requests) revokeWithCopies(ctx context.Context, id clientv3.LeaseID) error {
	awaitCopies := func(ctx context.Context) error { return r.hedging.awaitCopies(ctx, minAttemptTimeout/2) }
	_, _, err := etcdrpc.Hedge(ctx, awaitCopies, func(ctx context.Context) (*pb.LeaseRevokeResponse, error) {
		return r.leases.LeaseRevoke(etcdrpc.RequireLeader(ctx), &pb.LeaseRevokeRequest{ID: int64(id)})
	})

	return r.failure(ctx, err)
}

func (r *requests) grantWithCopies(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error) {
	granted, _, err := etcdrpc.Hedge(ctx, r.hedging.copiesOfWrite(ttl),
		func(ctx context.Context) (*pb.LeaseGrantResponse, error) {
			return r.leases.LeaseGrant(etcdrpc.RequireLeader(ctx), &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
		})

	return clientv3.LeaseID(granted.GetID()), r.failure(ctx, err)
}

func (r *requests) writeWithCopies(ctx context.Context, ops []clientv3.Op, ttl time.Duration) error {
	_, _, err := etcdrpc.Hedge(ctx, r.hedging.copiesOfWrite(ttl),
		func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return r.keys.Txn(etcdrpc.RequireLeader(ctx)).Then(ops...).Commit()
		})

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

func (r *requests) close() { r.shared.release() }
