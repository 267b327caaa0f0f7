package etcdrpc

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
)

// etcd's client sends its requests to the nodes in turn. A node that has lost its peers, is being defragmented or has a
// stalled disk keeps its connection, and would hold or reject every third request for as long as that lasts.
//
// So a node that has done that once is a suspect, and loses its turn. gRPC asks for a request's credentials after it
// has picked a connection, and before it sends anything. If that leads to a suspect, we fail the request there and
// repeat it, and gRPC picks the next connection. That needs no balancer of our own, and leaves the client's endpoints
// and connections as they are. gRPC's packages for balancers are experimental, and its built-in policies still pick a
// sick node. Removing the endpoint would close its connection, and a broken gRPC stream costs an authentication. etcd's
// health service ignores isolation and disks. If a later gRPC stops naming the connection to the credentials, no node
// is skipped.
//
// Only a minority is skipped. If more nodes look sick, the cluster is slow or has no leader, and no node is better than
// another.

const (
	// heldAfter is how long a request must have been unanswered when it fails. No caller sends a copy earlier.
	heldAfter = 250 * time.Millisecond

	// On a slow link, it must also have taken this multiple of the latest response time. Otherwise a healthy node would
	// become a suspect whenever its copy of a request is canceled, because another copy was a little faster.
	heldFactor = 3

	// suspectFor is how long a node is skipped. If it is still sick then, it delays one more request.
	suspectFor = 30 * time.Second

	// forgetAfter is how long a node counts toward the majority after gRPC has last picked it.
	forgetAfter = time.Minute

	// maxSkips limits the picks for one request. Concurrent requests take turns too, so a pick can be the same node again.
	// And a suspect may be the only node that is still connected.
	maxSkips = 8
)

// errSkipped fails a request that was not sent. It does not leave the interceptors.
var errSkipped = status.Error(codes.Unavailable, "the etcd node has recently held or rejected a request")

// rotation follows which nodes get the requests of one client, and how they respond.
type rotation struct {
	mu      sync.Mutex
	nodes   map[string]*nodeState // by the remote address of the connection
	latency time.Duration         // of the latest request that has succeeded
}

type nodeState struct {
	pickedAt time.Time
	failedAt time.Time // when it has last held or rejected a request; zero if it has served one since
}

// isSuspect reports whether the node should not get this turn.
func (n *nodeState) isSuspect(t *turn) bool {
	// All other requests wait for an authentication, and its copies come late. So it does not try out a node.
	return !n.failedAt.IsZero() && (t.isAuth || t.pickedAt.Sub(n.failedAt) < suspectFor)
}

// turn is one attempt to send a request, or to open a gRPC stream. The mutex of rotation guards its fields.
type turn struct {
	maySkip bool
	isAuth  bool

	// These are set when gRPC has picked a connection.
	node      *nodeState
	pickedAt  time.Time
	isSkipped bool
}

// turnKey puts a turn into a context, which is all that gRPC passes on to credentials.
type turnKey struct{}

func (t *turn) in(ctx context.Context) context.Context { return context.WithValue(ctx, turnKey{}, t) }

func newRotation() *rotation { return &rotation{nodes: make(map[string]*nodeState)} }

func (r *rotation) interceptRequest(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	isAuth := method == pb.Auth_Authenticate_FullMethodName

	for skips := 0; ; skips++ {
		t := &turn{maySkip: skips < maxSkips && !isProbe(request), isAuth: isAuth}
		err := invoke(t.in(ctx), method, request, response, conn, options...)

		if !r.endTurn(t) {
			r.judge(t, method, err)
			return err
		}
	}
}

// interceptStream opens no gRPC stream on a suspect. Those that are open stay there.
//
//nolint:ireturn // gRPC demands it.
func (r *rotation) interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	for skips := 0; ; skips++ {
		t := &turn{maySkip: skips < maxSkips}
		opened, err := open(t.in(ctx), desc, conn, method, options...)

		if !r.endTurn(t) {
			return opened, err
		}
	}
}

// isProbe reports whether a request is one of those of hasHungNode, which must reach all nodes.
func isProbe(request any) bool {
	switch request := request.(type) {
	case *grpc_health_v1.HealthCheckRequest:
		return true
	case *pb.AuthenticateRequest:
		return request.GetName() == ""
	default:
		return false
	}
}

// GetRequestMetadata implements credentials.PerRPCCredentials. It adds none, but fails a request for a suspect.
func (r *rotation) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	t, hasTurn := ctx.Value(turnKey{}).(*turn)
	server, hasPeer := peer.FromContext(ctx)

	if hasTurn && hasPeer && server.Addr != nil && r.skips(t, server.Addr.String()) {
		return nil, errSkipped //nolint:wrapcheck // gRPC passes on only a status.
	}

	return nil, nil //nolint:nilnil // It is documented.
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (*rotation) RequireTransportSecurity() bool { return false }

// skips records that gRPC has picked a node for a turn, and reports whether it should pick another.
func (r *rotation) skips(t *turn, address string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if r.nodes[address] == nil {
		r.forget(now)
		r.nodes[address] = new(nodeState)
	}

	t.node = r.nodes[address]
	t.node.pickedAt = now
	t.pickedAt = now
	t.isSkipped = t.maySkip && t.node.isSuspect(t) && r.areSuspectsFew(t)

	return t.isSkipped
}

// areSuspectsFew reports whether most nodes are no suspects. The caller must hold the mutex.
func (r *rotation) areSuspectsFew(t *turn) bool {
	r.forget(t.pickedAt)

	suspects := 0
	for _, node := range r.nodes {
		if node.isSuspect(t) {
			suspects++
		}
	}

	return 2*suspects < len(r.nodes)
}

// forget removes the nodes that are down or were replaced. The caller must hold the mutex.
func (r *rotation) forget(now time.Time) {
	maps.DeleteFunc(r.nodes, func(_ string, node *nodeState) bool { return now.Sub(node.pickedAt) > forgetAfter })
}

// endTurn reports whether the turn was skipped. gRPC may pick again later for a gRPC stream that its server has
// refused, and no caller would repeat that.
func (r *rotation) endTurn(t *turn) (isSkipped bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	t.maySkip = false
	return t.isSkipped
}

// judge accounts for the result of a request.
func (r *rotation) judge(t *turn, method string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	took := time.Since(t.pickedAt)

	switch {
	case t.node == nil:
		// The request was not sent.
	case err == nil:
		r.latency = took

		// A sick node still responds to other requests, such as for its status.
		if strings.HasPrefix(method, "/etcdserverpb.KV/") {
			t.node.failedAt = time.Time{}
		}
	case isRejectedByNode(err), isUnanswered(err) && took >= max(heldAfter, heldFactor*r.latency):
		t.node.failedAt = time.Now()
	}
}

// isUnanswered reports whether the caller has given up on a request, or the node on its quorum.
func isUnanswered(err error) bool {
	code := status.Code(err)
	return code == codes.Canceled || code == codes.DeadlineExceeded || errors.Is(Classify(err), tenure.ErrNoLeader)
}
