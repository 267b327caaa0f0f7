package leaserpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// KeepAlive sends one renewal and waits for the response. If viaProxy is true, the response may come from a proxy and
// refer to an earlier renewal. A late request is copied, but not before slack has passed.
//
// Unless the client has a password, it uses the keepalive streams that all keepers of the client share.
func (c *Client) KeepAlive(
	ctx context.Context, id clientv3.LeaseID, slack time.Duration,
) (response *pb.LeaseKeepAliveResponse, viaProxy bool, err error) {
	switch {
	case c.shared.viaProxy.Load():
		// A gRPC proxy responds on its own schedule, so a late response is no sign of a hung node.
		response, err = c.keepAliveOnStream(ctx, id)
	case c.hasPassword:
		response, err = c.keepAliveWithoutStream(ctx, id, slack)
	default:
		response, err = c.keepAliveOnAnyStream(ctx, id, slack)
	}

	// A new keepalive stream may have revealed a proxy.
	return response, c.shared.viaProxy.Load(), err
}

// keepAliveOnAnyStream sends a renewal on a keepalive stream, and on new ones too if the response is late.
func (c *Client) keepAliveOnAnyStream(
	ctx context.Context, id clientv3.LeaseID, slack time.Duration,
) (*pb.LeaseKeepAliveResponse, error) {
	send := func(ctx context.Context) (*pb.LeaseKeepAliveResponse, error) { return c.keepAliveOnStream(ctx, id) }

	if _, isRenewing := c.hedging.renewing.LoadOrStore(id, true); isRenewing {
		return send(ctx)
	}

	defer c.hedging.renewing.Delete(id)

	awaitCopies := func(ctx context.Context) error {
		if err := c.hedging.awaitCopies(ctx, slack); err != nil {
			return err
		}

		// The idle keepalive streams may all lead to the node that has not responded.
		c.shared.closeIdle()
		return nil
	}

	response, _, err := etcdrpc.Hedge(ctx, awaitCopies, send)
	return response, err
}

// keepAliveOnStream sends a renewal on an idle keepalive stream, or on a new one.
func (c *Client) keepAliveOnStream(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseKeepAliveResponse, error) {
	for {
		stream := c.shared.takeIdle()
		isReused := stream != nil

		// Later renewals will reuse a new keepalive stream, so it must outlive ctx.
		var opening context.Context
		if !isReused {
			stream = &keepAliveStream{}
			opening, stream.cancel = context.WithCancel(etcdrpc.RequireLeader(context.WithoutCancel(ctx)))
		}

		// Canceling the keepalive stream is the only way to interrupt the wait for a response.
		stop := context.AfterFunc(ctx, stream.cancel)
		response, err := c.send(opening, stream, id)
		isStillOpen := stop()

		if err == nil {
			switch {
			case c.shared.viaProxy.Load():
				// While a keepalive stream is open, a proxy renews the lease on its own schedule and responds only then.
				stream.cancel()
			case isStillOpen:
				c.shared.putIdle(stream)
			}

			return response, nil
		}

		// The idle keepalive streams probably use the same connection or etcd node, and would fail in the same way.
		stream.cancel()
		c.shared.closeIdle()

		// A reused keepalive stream may have failed while it was idle: the connection broke, the etcd node stopped or the
		// token expired. That says nothing about etcd now, so only the failure of a new one is reported.
		if !isReused || ctx.Err() != nil {
			return nil, c.failure(ctx, err)
		}
	}
}

// send sends one renewal on a keepalive stream. If opening is not nil, it opens the stream with that context first.
//
// On a new keepalive stream, it also renews a lease that cannot exist, to detect a proxy. etcd responds with a TTL of
// 0. The gRPC proxy responds with the remaining TTL that etcd reports for such a lease, which is -1.
//
// etcd's member list would not be enough to detect a proxy, because endpoints can be of both kinds, and an address can
// later lead somewhere else.
func (c *Client) send(
	opening context.Context, stream *keepAliveStream, id clientv3.LeaseID,
) (*pb.LeaseKeepAliveResponse, error) {
	ids := []clientv3.LeaseID{id}
	if opening != nil {
		opened, err := c.leases.LeaseKeepAlive(opening)
		if err != nil {
			return nil, fmt.Errorf("open a keepalive stream: %w", err)
		}

		stream.Lease_LeaseKeepAliveClient = opened
		if !c.shared.viaProxy.Load() {
			ids = append(ids, clientv3.NoLease)
		}
	}

	// If the gRPC stream has broken, Send only returns io.EOF. Recv then returns the reason.
	for _, id := range ids {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("send a keepalive: %w", err)
		}
	}

	var renewed *pb.LeaseKeepAliveResponse
	for range ids {
		response, err := stream.Recv()
		if renewed != nil && errors.Is(rpctypes.Error(err), rpctypes.ErrTimeoutWaitAppliedIndex) {
			// The renewal has succeeded, but an overloaded etcd cannot determine yet whether the probe's lease exists, and
			// closes the gRPC stream. The probe has still served its purpose: a proxy does not forward this error.
			return renewed, nil
		}

		if err != nil {
			return nil, fmt.Errorf("receive a keepalive response: %w", err)
		}

		if clientv3.LeaseID(response.GetID()) != clientv3.NoLease {
			renewed = response
		} else if response.GetTTL() != 0 {
			c.shared.viaProxy.Store(true)
		}
	}

	return renewed, nil
}

// keepAliveWithoutStream renews the lease of a client with a password. The client would authenticate for each gRPC
// stream that it opens, which costs etcd more than thousands of renewals, so each renewal is sent as a unary call. To
// etcd, that looks like a keepalive stream that the client closes after one message. etcd's gRPC proxy closes it
// without a response.
func (c *Client) keepAliveWithoutStream(
	ctx context.Context, id clientv3.LeaseID, slack time.Duration,
) (*pb.LeaseKeepAliveResponse, error) {
	send := func(ctx context.Context) (*pb.LeaseKeepAliveResponse, error) {
		response := &pb.LeaseKeepAliveResponse{}
		request := &pb.LeaseKeepAliveRequest{ID: int64(id)}
		err := c.shared.conn.Invoke(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, request, response)
		return response, err //nolint:wrapcheck // It is wrapped below.
	}

	// These renewals do not stay on a node that has responded, as those on a keepalive stream do. So each is hedged.
	awaitCopies := func(ctx context.Context) error { return c.hedging.awaitCopies(ctx, slack) }
	response, _, err := etcdrpc.Hedge(ctx, awaitCopies, send)
	if err != nil {
		return nil, c.failure(ctx, fmt.Errorf("send a keepalive: %w", err))
	}

	return response, nil
}
