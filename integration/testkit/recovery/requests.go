package recovery

import (
	"bytes"
	"context"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// requests counts the claims that members send, and can keep them from sending anything.
type requests struct {
	claims  atomic.Int64
	resumed atomic.Pointer[chan struct{}] // closed when the latest hold ends
}

// hold makes all requests and renewals wait, as if the processes were paused. Their connections stay open.
func (r *requests) hold() (resume func()) {
	resumed := make(chan struct{})
	r.resumed.Store(&resumed)

	return func() { close(resumed) }
}

func (r *requests) awaitResume(ctx context.Context) error {
	if resumed := r.resumed.Load(); resumed != nil {
		select {
		case <-*resumed:
		case <-ctx.Done():
		}
	}

	return status.FromContextError(ctx.Err()).Err()
}

// intercept adds a client's requests to r.
func (r *requests) intercept(config *clientv3.Config) {
	config.DialOptions = append(config.DialOptions,
		grpc.WithChainUnaryInterceptor(r.invoke), grpc.WithChainStreamInterceptor(r.open))
}

func (r *requests) invoke(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	if err := r.awaitResume(ctx); err != nil {
		return err
	}

	if txn, isTxn := request.(*pb.TxnRequest); isTxn {
		r.claims.Add(claimsIn(txn))
	}

	return send(ctx, method, request, response, conn, options...)
}

// claimsIn counts the ownerships that a transaction puts if its compares hold.
func claimsIn(txn *pb.TxnRequest) (n int64) {
	for _, op := range txn.GetSuccess() {
		if bytes.Contains(op.GetRequestPut().GetKey(), []byte("/ownership/")) {
			n++
		}

		n += claimsIn(op.GetRequestTxn())
	}

	return n
}

//nolint:ireturn // gRPC defines the type.
func (r *requests) open(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, options...)
	if err == nil && method == pb.Lease_LeaseKeepAlive_FullMethodName {
		stream = renewals{ClientStream: stream, requests: r}
	}

	return stream, err
}

// renewals is a keepalive stream that obeys [requests.hold].
type renewals struct {
	grpc.ClientStream

	requests *requests
}

func (s renewals) SendMsg(message any) error {
	if err := s.requests.awaitResume(s.Context()); err != nil {
		return err
	}

	return s.ClientStream.SendMsg(message)
}
