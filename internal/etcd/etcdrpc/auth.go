package etcdrpc

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// AuthTimeout bounds an authentication. It is long because a whole fleet authenticates after etcd restarts.
	AuthTimeout = 2 * time.Minute

	// TokenReuse is how long new gRPC streams may use a cached token. By default, etcd's tokens are valid for five
	// minutes, and a watch stream whose token has expired cannot start watches.
	TokenReuse = time.Minute

	// rejectionReuse is how long a rejected password is not sent again. A rejection costs etcd as much as a success.
	rejectionReuse = 10 * time.Second

	// These bound the backoff after etcd fails an authentication with an error.
	minRetryDelay = 500 * time.Millisecond
	maxRetryDelay = 5 * time.Second
)

// HasPassword reports whether the client authenticates with a password.
func HasPassword(client *clientv3.Client) bool { return client.Username != "" && client.Password != "" }

// RenewToken makes a client with a password authenticate, unless it has a recent token. If etcd has no authentication,
// the client drops its token. After a failure, it keeps the token.
//
// A token contains the Raft index at which it was issued, and a node waits for that index before it judges the token.
// A restored or empty cluster starts with a low one, so it lets requests time out instead of rejecting them. The client
// then keeps the token, unless it opens a gRPC stream.
func RenewToken(ctx context.Context, client *clientv3.Client) {
	// The gRPC stream itself is not needed.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	_, _ = pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
}

// ReplaceToken is [RenewToken] for a caller that knows that etcd has lost its data, so that not even a recent token may
// be reused. If etcd was replaced between two requests, no gRPC stream has broken and no dial has failed, and the
// [Interceptor] cannot know.
func ReplaceToken(ctx context.Context, client *clientv3.Client) {
	RenewToken(context.WithValue(ctx, replacesToken{}, true), client)
}

// replacesToken marks the context of [ReplaceToken]. Nothing else reaches the request that etcd's client then sends.
type replacesToken struct{}

// Interceptor shares authentications among a client's requests and gRPC streams.
type Interceptor struct {
	inFlight singleflight.Group // the authentications in progress, by account

	// tokenless is the connection of a client that has a password but no token, because etcd had no authentication.
	tokenless atomic.Pointer[grpc.ClientConn]

	mu     sync.Mutex
	latest authResult
}

// authResult is etcd's response to an authentication.
type authResult struct {
	number   int // counts the cached results, see expire
	account  account
	at       time.Time
	response *pb.AuthenticateResponse
	err      error // etcd rejected the password

	// expired is set when etcd no longer accepts the token, or may have forgotten it: etcd keeps tokens in memory.
	expired bool
}

// account identifies who authenticates. It includes the target, because clients of different clusters may share their
// dial options.
type account struct{ target, name, password string }

// InterceptRequest serves Authenticate requests, from the cache if possible. For all other requests, it expires the
// cached token if etcd rejects it. The client then authenticates and repeats the request.
func (l *Interceptor) InterceptRequest(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	credentials, isAuth := request.(*pb.AuthenticateRequest)
	if !isAuth {
		number := l.latestNumber()
		isTokenless := l.tokenless.Load() == conn
		err := invoke(ctx, method, request, response, conn, options...)

		// An operator has enabled authentication, as after a loss of etcd's data. etcd usually reports that a request
		// without a token has no user, and the client then authenticates. But if the client also has a certificate, etcd
		// takes its common name for the user, and denies each request. The client would never try its password again.
		if isTokenless && errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			err = rpctypes.ErrGRPCUserEmpty
		}

		if TokenRefused(err) {
			l.expire(number)
		}

		return err
	}

	if ctx.Value(replacesToken{}) != nil {
		l.expire(l.latestNumber())
	}

	// Start an authentication, or join the one in progress. It may outlive this call, so it uses neither the caller's
	// messages nor its options, which point to the caller's variables.
	user := account{target: conn.Target(), name: credentials.GetName(), password: credentials.GetPassword()}
	send := func(ctx context.Context) (*pb.AuthenticateResponse, error) {
		return requestToken(ctx, user, conn, invoke)
	}

	results := l.inFlight.DoChan(user.target+"\x00"+user.name+"\x00"+user.password, func() (any, error) {
		return l.authenticate(ctx, conn, user, send)
	})

	select {
	case result := <-results:
		shared, _ := result.Val.(*pb.AuthenticateResponse)
		if into, ok := response.(*pb.AuthenticateResponse); ok && result.Err == nil {
			into.Header = shared.GetHeader()
			into.Token = shared.GetToken()
		}

		switch {
		case result.Err == nil:
			l.tokenless.CompareAndSwap(conn, nil)
		case errors.Is(result.Err, rpctypes.ErrGRPCAuthNotEnabled):
			l.tokenless.Store(conn)
		}

		return result.Err
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// authenticate returns the cached result for user, or gets a new one with send.
func (l *Interceptor) authenticate(
	ctx context.Context, conn *grpc.ClientConn, user account,
	send func(context.Context) (*pb.AuthenticateResponse, error),
) (*pb.AuthenticateResponse, error) {
	if earlier := l.cached(user); earlier != nil {
		return earlier.response, earlier.err
	}

	// If the first caller's timeout canceled the request, etcd would still check the password, but no caller would get
	// the token, and their retries would add to etcd's backlog. So the authentication outlives ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), AuthTimeout)
	defer cancel()

	backoff := retry.NewBackoff(minRetryDelay, maxRetryDelay)
	for {
		response, err := send(ctx)

		// An etcd that is busy checking passwords accepts some, but cannot commit their tokens in time, and fails as if
		// it had no leader. The retry happens here, so that all callers share one backoff.
		if errors.Is(Classify(err), tenure.ErrNoLeader) && backoff.Wait(ctx) == nil {
			continue
		}

		l.cache(conn, user, response, err)
		return response, err
	}
}

// requestToken sends an authentication to etcd.
//
// If a token expires while a node hangs, this request may go to that node, and all renewals wait for it. But it is also
// late when a whole fleet authenticates, and copies would multiply the backlog. So they need a sign of a hung node.
func requestToken(
	ctx context.Context, user account, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
) (*pb.AuthenticateResponse, error) {
	send := func(ctx context.Context) (*pb.AuthenticateResponse, error) {
		request := &pb.AuthenticateRequest{Name: user.name, Password: user.password}
		response := &pb.AuthenticateResponse{}

		return response, invoke(ctx, pb.Auth_Authenticate_FullMethodName, request, response, conn)
	}

	response, _, err := Hedge(ctx, func(ctx context.Context) error { return awaitHungNode(ctx, conn, invoke) }, send)
	return response, err
}

// InterceptStream expires the cached token when a gRPC stream suggests that etcd no longer accepts it.
//
//nolint:ireturn // gRPC demands it.
func (l *Interceptor) InterceptStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	number := l.latestNumber()
	opened, err := open(ctx, desc, conn, method, options...)
	if err != nil {
		return nil, err
	}

	onReceive := func(message any, err error) {
		// If etcd restarts, it forgets its tokens, and the client would reopen its gRPC streams with an invalid one. So a
		// gRPC stream that breaks expires the token. They also break when etcd has no leader, but then it keeps its
		// tokens, and authenticating again would only add load. The same goes for a client that keeps refusing a cluster.
		isBroken := err != nil && !errors.Is(err, io.EOF) && ctx.Err() == nil
		mayHaveRestarted := isBroken && !errors.Is(Classify(err), tenure.ErrNoLeader) && !isOtherCluster(err)
		if mayHaveRestarted || rejectsWatchToken(message) {
			l.expire(number)
		}
	}

	return &observedStream{ClientStream: opened, onReceive: onReceive}, nil
}

// rejectsWatchToken reports whether a message cancels a watch because of its token. The gRPC stream itself stays open.
func rejectsWatchToken(message any) bool {
	response, isWatch := message.(*pb.WatchResponse)
	return isWatch && TokenRefused(errors.New(response.GetCancelReason()))
}

// observedStream calls onReceive with the outcome of each RecvMsg.
type observedStream struct {
	grpc.ClientStream

	onReceive func(message any, err error)
}

func (s *observedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	s.onReceive(message, err)
	return err //nolint:wrapcheck // etcd's client expects gRPC's errors.
}

// latestNumber returns the number of the latest authentication.
func (l *Interceptor) latestNumber() int {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.latest.number
}

// expire makes the next Authenticate request reach etcd. number is the latest authentication as of when the failed
// request was sent.
//
// If many requests are sent with an old token, the first rejection leads to a new one, and the other rejections may
// arrive after that. If they expired the new token, each would cost another authentication. So they are ignored.
func (l *Interceptor) expire(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.latest.number == number && l.latest.err == nil {
		l.latest.expired = true
	}
}

// cached returns the cached result if it is still valid for user.
func (l *Interceptor) cached(user account) *authResult {
	l.mu.Lock()
	defer l.mu.Unlock()

	maxAge := TokenReuse
	if l.latest.err != nil {
		maxAge = rejectionReuse
	}

	isStale := l.latest.expired || time.Since(l.latest.at) > maxAge
	if l.latest.account != user || isStale {
		return nil
	}

	latest := l.latest
	return &latest
}

// cache stores a success or a rejected password. Other errors do not predict the next attempt.
func (l *Interceptor) cache(conn *grpc.ClientConn, user account, response *pb.AuthenticateResponse, err error) {
	if err != nil && !PasswordRefused(err) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.latest = authResult{number: l.latest.number + 1, account: user, at: time.Now(), response: response, err: err}
	if err == nil {
		go l.expireInOutage(conn, l.latest.number)
	}
}

// expireInOutage expires a token if conn fails to reach any node. It returns then, or when conn is closed or the token
// is too old for reuse.
//
// If etcd is lost while no gRPC stream is open, none breaks. And a restored cluster does not reject the token: it holds
// requests until its Raft index reaches the one in the token. New gRPC streams would get that token from the cache.
//
// A closed connection alone is no outage, because a client that refuses a cluster closes each one.
func (l *Interceptor) expireInOutage(conn *grpc.ClientConn, number int) {
	ctx, cancel := context.WithTimeout(context.Background(), TokenReuse)
	defer cancel()

	for {
		state := conn.GetState()
		if state == connectivity.TransientFailure {
			l.expire(number)
			return
		}

		if state == connectivity.Shutdown || !conn.WaitForStateChange(ctx, state) {
			return
		}
	}
}
