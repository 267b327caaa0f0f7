package lease

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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
	keepAlive(ctx context.Context, id clientv3.LeaseID) (answer *pb.LeaseKeepAliveResponse, viaProxy bool, err error)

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
	*shared

	leases pb.LeaseClient
	keys   clientv3.KV

	hasPassword bool // if so, the client would authenticate for each gRPC stream
}

func newRequests(client *clientv3.Client) *requests {
	s := share(client)
	return &requests{
		shared: s, leases: pb.NewLeaseClient(s.conn), keys: etcdrpc.KV(client, s.conn),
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

	if r.hasPassword {
		answer, err := hedge(ctx, send)
		return answer, r.failure(ctx, err)
	}

	answer, err := send(ctx)
	return answer, r.failure(ctx, err)
}

func (r *requests) timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	answer, err := r.leases.LeaseTimeToLive(
		clientv3.WithRequireLeader(ctx), &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	return answer, r.failure(ctx, err)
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
		r.client.ActiveConnection().ResetConnectBackoff()
	}

	return err
}

func (r *requests) keepAlive(
	ctx context.Context, id clientv3.LeaseID,
) (answer *pb.LeaseKeepAliveResponse, viaProxy bool, err error) {
	if r.hasPassword && !r.viaProxy.Load() {
		answer, err := r.keepAliveWithoutStream(ctx, id)
		return answer, false, err
	}

	for {
		s := r.takeIdle()
		reused := s != nil
		var opening context.Context
		if !reused {
			s = &keepAliveStream{}

			// The keepalive stream is reused and must outlive this call.
			opening, s.cancel = context.WithCancel(clientv3.WithRequireLeader(context.WithoutCancel(ctx)))
		}

		stop := context.AfterFunc(ctx, s.cancel)
		answer, err := r.send(opening, s, id)
		if kept := stop(); err == nil {
			// While a keepalive stream is open, a proxy renews the lease on its own schedule and responds only then.
			viaProxy := r.viaProxy.Load()
			switch {
			case viaProxy:
				s.cancel()
			case kept:
				r.putIdle(s)
			}

			return answer, viaProxy, nil
		}

		s.cancel()

		// The other idle keepalive streams probably use the same connection or etcd node.
		r.closeIdle()
		if !reused || ctx.Err() != nil {
			return nil, false, r.failure(ctx, err)
		}
		// A reused keepalive stream may have failed while idle: the connection broke, the etcd node stopped or the
		// token expired. Retry with another one.
	}
}

// send sends one renewal on a keepalive stream. If opening is not nil, it opens s with that context first.
//
// On a new keepalive stream, it also renews a lease that cannot exist, to detect a proxy. etcd responds with a TTL of
// 0. The gRPC proxy responds with the remaining TTL that etcd reports for such a lease, which is -1.
func (r *requests) send(
	opening context.Context, s *keepAliveStream, id clientv3.LeaseID,
) (*pb.LeaseKeepAliveResponse, error) {
	ids := []clientv3.LeaseID{id}
	if opening != nil {
		opened, err := r.leases.LeaseKeepAlive(opening)
		if err != nil {
			return nil, fmt.Errorf("open a keepalive stream: %w", err)
		}

		s.Lease_LeaseKeepAliveClient = opened
		if !r.viaProxy.Load() {
			ids = append(ids, clientv3.NoLease)
		}
	}

	for _, id := range ids {
		if err := s.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("send a keepalive: %w", err)
		}
	}

	var renewed *pb.LeaseKeepAliveResponse
	for range ids {
		// If Send returned io.EOF, Recv returns the reason.
		answer, err := s.Recv()
		if renewed != nil && errors.Is(rpctypes.Error(err), rpctypes.ErrTimeoutWaitAppliedIndex) {
			// An overloaded etcd closes the gRPC stream if it cannot determine yet whether the probe's lease exists.
			// The renewal still counts. The error comes from etcd itself, because a proxy does not forward it.
			return renewed, nil
		}

		if err != nil {
			return nil, fmt.Errorf("receive a keepalive response: %w", err)
		}

		if clientv3.LeaseID(answer.GetID()) != clientv3.NoLease {
			renewed = answer
		} else if answer.GetTTL() != 0 {
			r.viaProxy.Store(true)
		}
	}

	return renewed, nil
}

// keepAliveWithoutStream renews the lease of a client with a password. The client would authenticate for each gRPC
// stream that it opens, which costs etcd more than thousands of renewals, so each renewal is sent as a unary call. To
// etcd, that looks like a keepalive stream that the client closes after one message. etcd's gRPC proxy closes it
// without a response.
func (r *requests) keepAliveWithoutStream(
	ctx context.Context, id clientv3.LeaseID,
) (*pb.LeaseKeepAliveResponse, error) {
	answer, err := hedge(ctx, func(ctx context.Context) (*pb.LeaseKeepAliveResponse, error) {
		answer := &pb.LeaseKeepAliveResponse{}
		err := r.conn.Invoke(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, &pb.LeaseKeepAliveRequest{ID: int64(id)}, answer)
		return answer, err //nolint:wrapcheck // It is wrapped below.
	})

	if err != nil {
		return nil, r.failure(ctx, fmt.Errorf("send a keepalive: %w", err))
	}

	return answer, nil
}

// hedge sends a request, followed by copies until a response arrives, and returns the first response. The client uses
// its connections round-robin, so a copy avoids an unresponsive one. Without hedging, if one of two connections is
// unresponsive, each renewal on the healthy one would be followed by a read on the other.
func hedge[T any](ctx context.Context, send func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		answer T
		err    error
	}

	results := make(chan result, maxCopies)
	for copies, delay := 1, minCopyDelay; ; copies, delay = copies+1, 2*delay {
		go func() {
			answer, err := send(ctx)
			results <- result{answer, err}
		}()

		var next <-chan time.Time
		if copies < maxCopies {
			next = time.After(delay)
		}

		select {
		case first := <-results:
			return first.answer, first.err
		case <-next:
		}
	}
}

func (r *requests) close() { r.release() }
