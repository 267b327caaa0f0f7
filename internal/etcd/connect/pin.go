package connect

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// redialDelay is how long after a refusal new connections wait. gRPC replaces a closed connection without a backoff, so
// a process that can reach only the wrong cluster would otherwise spend its CPU on handshakes.
const redialDelay = 250 * time.Millisecond

// pin ties a client to one etcd cluster. A response from another cluster never reaches the caller, who sees a lost
// connection instead. The request itself may have been applied there.
//
// The pin does not move to the cluster that most endpoints lead to. If two of three nodes lose their volumes, every
// group would start over there, while the third node still has the data. See [monitor.followSuccessor] for when it
// moves.
//
// It is not part of lease.DialOptions, which knows no endpoints. It could neither ask the majority nor probe for a
// successor there, so a wrong first response or a restore would break the program's own client for good.
type pin struct {
	mu        sync.Mutex
	conn      *grpc.ClientConn // the client's own, as opposed to those of probes; nil while nothing is refused
	clusterID uint64

	// What the responses of that cluster have shown.
	revision        int64  // the highest
	firstNode       uint64 // the ID of the node that has responded first
	hasSeveralNodes bool

	refusedAt time.Time
	onRefusal context.CancelFunc // nil until untilRefusal is called
}

// set ties conn to the cluster that has sent header.
func (p *pin) set(conn *grpc.ClientConn, header *pb.ResponseHeader) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.conn = conn
	p.clusterID = header.GetClusterId()
	p.revision = header.GetRevision()
	p.firstNode = header.GetMemberId()
	p.hasSeveralNodes = false
}

// hasSeenSeveralNodes reports whether more than one node of the cluster has responded.
func (p *pin) hasSeenSeveralNodes() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.hasSeveralNodes
}

// get returns the cluster's ID, and the highest revision received from it.
func (p *pin) get() (clusterID uint64, revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.clusterID, p.revision
}

// untilRefusal returns a context that the next refusal cancels. Only the latest such context is canceled.
func (p *pin) untilRefusal(ctx context.Context) (context.Context, context.CancelFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()

	ctx, p.onRefusal = context.WithCancel(ctx)
	return ctx, p.onRefusal
}

// check returns an error if a response on conn comes from another cluster.
func (p *pin) check(conn *grpc.ClientConn, response any) error {
	// A gRPC proxy's own responses have no cluster ID.
	header := headerOf(response)
	if header.GetClusterId() == 0 {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if header.GetClusterId() == p.clusterID {
		p.revision = max(p.revision, header.GetRevision())
		p.hasSeveralNodes = p.hasSeveralNodes || header.GetMemberId() != p.firstNode

		return nil
	}

	if conn != p.conn {
		return nil
	}

	p.refusedAt = time.Now()
	if p.onRefusal != nil {
		p.onRefusal()
	}

	return etcdrpc.OtherCluster(header.GetClusterId(), p.clusterID)
}

// headerOf returns the header that [pin.check] judges, or nil.
func headerOf(response any) *pb.ResponseHeader {
	switch response := response.(type) {
	case *pb.AuthenticateResponse:
		// A restored cluster does not know our token. If we refused its new one, we could not request the status that
		// proves the restore. A token from the wrong cluster is merely rejected by ours, and replaced.
		return nil
	case *pb.RangeStreamResponse:
		return response.GetRangeResponse().GetHeader()
	case interface{ GetHeader() *pb.ResponseHeader }:
		return response.GetHeader()
	default:
		return nil
	}
}

// dialOptions returns the options that apply the pin to a client, whose connections use transport.
func (p *pin) dialOptions(transport credentials.TransportCredentials) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(pinnedCredentials{TransportCredentials: transport, pin: p}),
		grpc.WithChainUnaryInterceptor(p.interceptRequest),
		grpc.WithChainStreamInterceptor(p.interceptStream),
	}
}

func (p *pin) interceptRequest(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	var server peer.Peer
	options = append(slices.Clip(options), grpc.Peer(&server))
	if err := invoke(ctx, method, request, response, conn, options...); err != nil {
		return err
	}

	refusal := p.check(conn, response)
	if info, ok := server.AuthInfo.(*connectionInfo); ok && refusal != nil {
		info.refuse(refusal)
	}

	return refusal
}

//nolint:ireturn // gRPC demands it.
func (p *pin) interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	opened, err := open(ctx, desc, conn, method, options...)
	if err != nil {
		return nil, err
	}

	return &pinnedStream{ClientStream: opened, pin: p, conn: conn}, nil
}

// pinnedStream checks each message of a gRPC stream.
type pinnedStream struct {
	grpc.ClientStream

	pin  *pin
	conn *grpc.ClientConn
}

func (s *pinnedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		// The gRPC stream may have broken because we have closed its connection. If that looked like a restart of etcd, a
		// process that waits for its cluster would authenticate with the other one for each new connection.
		if info := s.connection(); info != nil && info.refusal.Load() != nil {
			return *info.refusal.Load()
		}

		return err //nolint:wrapcheck // etcd's client expects gRPC's errors.
	}

	refusal := s.pin.check(s.conn, message)
	if refusal == nil {
		return nil
	}

	if info := s.connection(); info != nil {
		info.refuse(refusal)
	}

	return refusal
}

// connection returns the network connection of the gRPC stream, or nil if it has none.
func (s *pinnedStream) connection() *connectionInfo {
	server, ok := peer.FromContext(s.Context())
	if !ok {
		return nil
	}

	info, _ := server.AuthInfo.(*connectionInfo)
	return info
}

// connectionInfo puts a network connection into its [peer.Peer], because gRPC has no way to close just one.
type connectionInfo struct {
	credentials.AuthInfo

	conn    net.Conn
	refusal atomic.Pointer[error] // nil unless it was closed by refuse
}

// refuse closes a connection that leads to another cluster. That ends its other gRPC streams, which would outlive the
// removal of its endpoint. And if one address stands for all nodes, the next connection may lead to our cluster.
func (c *connectionInfo) refuse(refusal error) {
	c.refusal.Store(&refusal)
	_ = c.conn.Close() // An error means that it is closed already.
}

// pinnedCredentials add a [connectionInfo] to each connection.
type pinnedCredentials struct {
	credentials.TransportCredentials

	pin *pin
}

// ClientHandshake implements [credentials.TransportCredentials].
func (c pinnedCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c.pin.mu.Lock()
	delay := redialDelay - time.Since(c.pin.refusedAt)
	c.pin.mu.Unlock()

	if delay > 0 && !background.Pause(ctx, delay) {
		return nil, nil, ctx.Err()
	}

	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	return conn, &connectionInfo{AuthInfo: info, conn: raw}, err //nolint:wrapcheck // It is for gRPC.
}

// Clone implements [credentials.TransportCredentials].
func (c pinnedCredentials) Clone() credentials.TransportCredentials { return c }
