//go:build integration

package sicknode

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/tenure-go/tenure/internal/retry"
)

// serve handles every call that reaches the node.
func (n *node) serve(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	if requiresLeader(ctx) && n.lacksLeader(0) {
		n.count()
		return rpctypes.ErrGRPCNoLeader
	}

	method, _ := grpc.MethodFromServerStream(stream)
	switch method {
	case pb.Watch_Watch_FullMethodName:
		return n.whileLeaderExists(stream, n.watch)
	case pb.Lease_LeaseKeepAlive_FullMethodName:
		return n.whileLeaderExists(stream, n.keepAlive)
	}

	request, err := newMessage(method, protoreflect.MethodDescriptor.Input)
	if err != nil {
		return err
	}

	if err := stream.RecvMsg(request); err != nil {
		return err
	}

	n.count()

	response, err := n.handle(ctx, method, request)
	if err != nil {
		return err
	}

	return n.send(stream, response)
}

func (n *node) handle(ctx context.Context, method string, request proto.Message) (any, error) {
	switch request := request.(type) {
	case *grpc_health_v1.HealthCheckRequest:
		// etcd's health service looks at neither its peers nor its disk.
		return &grpc_health_v1.HealthCheckResponse{Status: grpc_health_v1.HealthCheckResponse_SERVING}, nil
	case *pb.AuthenticateRequest:
		return n.authenticate(ctx, request)
	case *pb.StatusRequest:
		return n.status(ctx, request)
	case *pb.MemberListRequest:
		return n.listMembers(ctx, request)
	}

	if isWrite(request) {
		return n.write(ctx, method, request)
	}

	return n.read(ctx, method, request)
}

// read checks the token only after its wait, so a sick node holds even a read whose token has expired.
func (n *node) read(ctx context.Context, method string, request proto.Message) (any, error) {
	if err := n.linearize(ctx); err != nil {
		return nil, err
	}

	if err := n.checkToken(ctx); err != nil {
		return nil, err
	}

	return n.forward(ctx, method, request)
}

func (n *node) write(ctx context.Context, method string, request proto.Message) (any, error) {
	if err := n.checkToken(ctx); err != nil {
		return nil, err
	}

	if err := n.holdUntilTimeout(ctx, isolated, disk); err != nil {
		return nil, err
	}

	if err := n.cluster.awaitQuorum(ctx); err != nil {
		return nil, err
	}

	response, err := n.forward(ctx, method, request)
	if err != nil {
		return nil, err
	}

	// The other nodes have applied the write, but this one responds only when it has done so too.
	return response, n.holdUntilTimeout(ctx, defrag)
}

// linearize waits until the node has caught up with the leader, and can read its database.
func (n *node) linearize(ctx context.Context) error {
	if err := n.holdUntilTimeout(ctx, isolated, disk); err != nil {
		return err
	}

	if err := n.hold(ctx, defrag); err != nil {
		return err
	}

	return n.cluster.awaitQuorum(ctx)
}

func (n *node) status(ctx context.Context, request *pb.StatusRequest) (*pb.StatusResponse, error) {
	if err := n.checkToken(ctx); err != nil {
		return nil, err
	}

	if err := n.hold(ctx, defrag); err != nil {
		return nil, err
	}

	response, err := pb.NewMaintenanceClient(n.store).Status(ctx, request, grpc.WaitForReady(true))
	if err == nil && n.lacksLeader(0) {
		response.Leader = 0
	}

	return response, err
}

func (n *node) listMembers(ctx context.Context, request *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if err := n.checkToken(ctx); err != nil {
		return nil, err
	}

	if request.GetLinearizable() {
		if err := n.linearize(ctx); err != nil {
			return nil, err
		}
	}

	header, err := n.header(ctx)
	response := &pb.MemberListResponse{Header: header}
	for _, each := range n.cluster.nodes {
		response.Members = append(response.Members, &pb.Member{ID: each.id, ClientURLs: []string{urlOf(each.address)}})
	}

	return response, err
}

// authenticate accepts any password. The token is the time of its issue.
func (n *node) authenticate(ctx context.Context, request *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if err := n.linearize(ctx); err != nil {
		return nil, err
	}

	header, err := n.header(ctx)
	switch {
	case err != nil:
		return nil, err
	case n.cluster.tokens == noTokens:
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	case request.GetName() != user:
		return nil, rpctypes.ErrGRPCAuthFailed
	}

	n.cluster.logins.Add(1)
	token := strconv.FormatInt(time.Now().UnixNano(), 10)

	return &pb.AuthenticateResponse{Header: header, Token: token}, retry.Sleep(ctx, passwordCheck)
}

func (n *node) checkToken(ctx context.Context) error {
	if n.cluster.tokens == noTokens {
		return nil
	}

	sent := metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)
	if len(sent) == 0 {
		return rpctypes.ErrGRPCUserEmpty
	}

	issued, err := strconv.ParseInt(sent[0], 10, 64)
	hasExpired := n.cluster.tokens == jwtTokens && time.Since(time.Unix(0, issued)) > jwtLifetime
	if err != nil || hasExpired {
		return rpctypes.ErrGRPCInvalidAuthToken
	}

	return nil
}

// header returns the store's current response header.
func (n *node) header(ctx context.Context) (*pb.ResponseHeader, error) {
	listed, err := pb.NewClusterClient(n.store).MemberList(ctx, &pb.MemberListRequest{}, grpc.WaitForReady(true))
	return listed.GetHeader(), err
}

// forward passes a request on to the store.
func (n *node) forward(ctx context.Context, method string, request proto.Message) (any, error) {
	response, err := newMessage(method, protoreflect.MethodDescriptor.Output)
	if err != nil {
		return nil, err
	}

	return response, n.store.Invoke(ctx, method, request, response, grpc.WaitForReady(true))
}

// send responds in the node's own name.
func (n *node) send(stream grpc.ServerStream, response any) error {
	if response, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok && response.GetHeader() != nil {
		response.GetHeader().MemberId = n.id
	}

	return stream.SendMsg(response)
}

func (n *node) count() {
	n.requests.Add(1)
	n.cluster.requests.Add(1)
}

func requiresLeader(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)) > 0
}

func isWrite(request proto.Message) bool {
	switch request := request.(type) {
	case *pb.RangeRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest:
		return false
	case *pb.TxnRequest:
		operations := slices.Concat(request.GetSuccess(), request.GetFailure())
		return slices.ContainsFunc(operations, func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil })
	default:
		return true
	}
}

// newMessage returns an empty request or response of a method, such as "/etcdserverpb.KV/Range".
//
//nolint:ireturn // The type depends on the method.
func newMessage(
	method string, side func(protoreflect.MethodDescriptor) protoreflect.MessageDescriptor,
) (proto.Message, error) {
	name := protoreflect.FullName(strings.ReplaceAll(method[1:], "/", "."))
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(name)

	descriptor, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "unknown method "+method)
	}

	message, err := protoregistry.GlobalTypes.FindMessageByName(side(descriptor).FullName())
	if err != nil {
		return nil, err
	}

	return message.New().Interface(), nil
}
