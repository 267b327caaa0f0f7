//go:build integration

package sicknode

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A handler can interrupt a receive from its gRPC stream only by returning, so it cannot wait for the goroutines that
// it starts here. The synctest bubble does.

// whileLeaderExists serves a gRPC stream. If that requires a leader, it ends after three election timeouts without one.
func (n *node) whileLeaderExists(stream grpc.ServerStream, serve func(context.Context, grpc.ServerStream) error) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()

	ended := make(chan error, 1)
	go func() { ended <- serve(ctx, stream) }()

	for {
		now := n.condition()

		var tick <-chan time.Time
		if now.fault == isolated && requiresLeader(ctx) {
			tick = time.After(electionTimeout)
		}

		select {
		case err := <-ended:
			return err
		case <-now.changed:
		case <-tick:
			if n.lacksLeader(3 * electionTimeout) {
				return rpctypes.ErrGRPCNoLeader
			}
		}
	}
}

func (n *node) keepAlive(ctx context.Context, stream grpc.ServerStream) error {
	store, err := pb.NewLeaseClient(n.store).LeaseKeepAlive(ctx, grpc.WaitForReady(true))
	for err == nil {
		err = n.relayRenewal(ctx, stream, store)
	}

	if errors.Is(err, io.EOF) {
		return nil
	}

	return err
}

func (n *node) relayRenewal(ctx context.Context, stream grpc.ServerStream, store pb.Lease_LeaseKeepAliveClient) error {
	request := new(pb.LeaseKeepAliveRequest)
	if err := stream.RecvMsg(request); err != nil {
		return err
	}

	n.count()
	if err := n.admitKeepAlive(ctx); err != nil {
		return err
	}

	if err := store.Send(request); err != nil {
		return err
	}

	response, err := store.Recv()
	if err != nil {
		return err
	}

	return n.send(stream, response)
}

// admitKeepAlive waits until the node can forward a keepalive to the leader.
func (n *node) admitKeepAlive(ctx context.Context) error {
	// A leader whose Raft loop is stuck never learns of its successor.
	if now := n.condition(); now.fault == disk && now.role == leader {
		return status.Error(codes.Unknown, "not a primary lessor")
	}

	if n.holdUntilTimeout(ctx, isolated) != nil {
		return rpctypes.ErrGRPCNoLeader
	}

	if n.cluster.tokens == noTokens {
		return nil
	}

	if err := n.checkToken(ctx); err != nil {
		return err
	}

	// The check of permissions needs the database.
	return n.hold(ctx, defrag)
}

func (n *node) watch(ctx context.Context, stream grpc.ServerStream) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	store, err := pb.NewWatchClient(n.store).Watch(ctx, grpc.WaitForReady(true))
	if err != nil {
		return err
	}

	// The buffer has room for all that the node holds back during a fault.
	responses := make(chan *pb.WatchResponse, 1000)
	go func() {
		defer cancel()
		n.relayWatchRequests(stream, store, responses)
	}()

	go func() {
		for response, err := store.Recv(); err == nil; response, err = store.Recv() {
			responses <- response
		}
	}()

	for {
		select {
		case response := <-responses:
			if err := n.deliver(ctx, stream, response); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// relayWatchRequests passes requests on to the store, but itself refuses a new watch with an invalid token.
func (n *node) relayWatchRequests(stream grpc.ServerStream, store pb.Watch_WatchClient, out chan<- *pb.WatchResponse) {
	for {
		request := new(pb.WatchRequest)
		if stream.RecvMsg(request) != nil {
			return
		}

		if err := n.checkToken(stream.Context()); err != nil && request.GetCreateRequest() != nil {
			out <- &pb.WatchResponse{
				Header: &pb.ResponseHeader{}, WatchId: -1, Created: true, Canceled: true, CancelReason: err.Error(),
			}
		} else if store.Send(request) != nil {
			return
		}
	}
}

// deliver sends a watch's response. A sick node confirms watches, but has no new events.
func (n *node) deliver(ctx context.Context, stream grpc.ServerStream, response *pb.WatchResponse) error {
	if len(response.GetEvents()) > 0 {
		if err := n.hold(ctx, isolated, disk, defrag); err != nil {
			return err
		}
	}

	return n.send(stream, response)
}
