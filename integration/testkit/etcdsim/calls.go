package etcdsim

import (
	"context"
	"io"
	"reflect"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// result is etcd's response to a request.
type result struct {
	response proto.Message
	err      error
}

// invoke sends a request over the link instead of gRPC. The request arrives even if ctx is canceled.
func (l *Link) invoke(
	ctx context.Context, _ string, request, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	c, err := l.connected(ctx, waitForReady(options))
	if err != nil {
		return err
	}
	e := l.etcd
	results := make(chan result, 1)
	e.mu.Lock()
	c.send(ToServer, func() {
		e.serve(func() {
			// etcd's client does not change or reuse the request.
			e.admit(ctx, e.machineFor(l), request, func(response proto.Message, err error) {
				c.send(ToClient, func() { results <- result{response, err} })
			})
		})
	})
	e.mu.Unlock()
	select {
	case r := <-results:
		if r.err != nil {
			return status.Convert(r.err).Err()
		}
		move(r.response, reply)
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-c.ended:
		return c.err
	}
}

// waitForReady reports whether a call waits while the client cannot connect.
func waitForReady(options []grpc.CallOption) bool {
	wait := false
	for _, o := range options {
		if o, ok := o.(grpc.FailFastCallOption); ok {
			wait = !o.FailFast
		}
	}
	return wait
}

// stream is a keepalive stream or a watch stream. It holds the state of both ends.
type stream struct {
	ctx        context.Context
	connection *connection
	watching   mvcc.WatchStream // nil for lease renewals

	// Etcd.mu guards these fields.
	received []proto.Message
	notify   chan struct{} // signaled when a message is appended to received
}

// open opens a gRPC stream over the link.
//
//nolint:ireturn // gRPC defines the type.
func (l *Link) open(
	ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, _ grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	c, err := l.connected(ctx, waitForReady(options))
	if err != nil {
		return nil, err
	}
	return &stream{ctx: ctx, connection: c, notify: make(chan struct{}, 1)}, nil
}

func (s *stream) SendMsg(message any) error {
	e := s.connection.link.etcd
	e.mu.Lock()
	defer e.mu.Unlock()
	if s.connection.err != nil || s.ctx.Err() != nil {
		return io.EOF // RecvMsg returns the cause.
	}
	s.connection.send(ToServer, func() {
		switch r := message.(type) {
		case *pb.LeaseKeepAliveRequest:
			e.admitKeepAlive(s, r)
		case *pb.WatchRequest:
			e.watch(s, r)
		}
	})
	return nil
}

// respond sends a message from etcd to the client. The caller must hold Etcd.mu.
func (s *stream) respond(message proto.Message) {
	s.connection.send(ToClient, func() {
		s.received = append(s.received, message)
		select {
		case s.notify <- struct{}{}:
		default:
		}
	})
}

func (s *stream) RecvMsg(message any) error {
	e := s.connection.link.etcd
	for {
		e.mu.Lock()
		var next proto.Message
		if len(s.received) > 0 {
			next, s.received = s.received[0], s.received[1:]
		}
		e.mu.Unlock()
		if next != nil {
			move(next, message)
			return nil
		}
		select {
		case <-s.notify:
		case <-s.ctx.Done():
			return status.FromContextError(s.ctx.Err()).Err()
		case <-s.connection.ended:
			return s.connection.err
		}
	}
}

// CloseSend does nothing, because etcd's client does not wait for a response to it.
func (s *stream) CloseSend() error             { return nil }
func (s *stream) Context() context.Context     { return s.ctx }
func (s *stream) Header() (metadata.MD, error) { return metadata.MD{}, nil }
func (s *stream) Trailer() metadata.MD         { return nil }

// move makes a shallow copy of message in to, which the receiver allocated.
func move(message proto.Message, to any) {
	reflect.ValueOf(to).Elem().Set(reflect.ValueOf(message).Elem())
}
