package etcdrpc

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"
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

	// refusalReuse is how long a rejected password is not sent again. A rejection costs etcd as much as a success.
	refusalReuse = 10 * time.Second

	// These bound the backoff after etcd fails an authentication with an error.
	minRetryDelay, maxRetryDelay = 500 * time.Millisecond, 5 * time.Second
)

// HasPassword reports whether the client authenticates with a password.
func HasPassword(client *clientv3.Client) bool { return client.Username != "" && client.Password != "" }

// Interceptor shares authentications among a client's requests and gRPC streams.
type Interceptor struct {
	running singleflight.Group

	mu     sync.Mutex
	latest authResult
}

// authResult is etcd's response to an authentication.
type authResult struct {
	number  int
	account account
	at      time.Time
	answer  *pb.AuthenticateResponse
	err     error // etcd refused the password

	// expired is set when etcd no longer accepts the token, or may have forgotten it: etcd keeps tokens in memory.
	expired bool
}

// account identifies who authenticates. It includes the target, because clients of different clusters may share their
// dial options.
type account struct{ target, name, password string }

// InterceptRequest serves Authenticate requests, from the cache if possible. For all other requests, it expires the
// cached token if etcd rejects it. The client then authenticates and repeats the request.
func (l *Interceptor) InterceptRequest(
	ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	asked, isAuth := request.(*pb.AuthenticateRequest)
	if !isAuth {
		number := l.current()
		err := invoke(ctx, method, request, answer, conn, options...)
		if TokenRefused(err) {
			l.expire(number)
		}

		return err
	}

	user := account{conn.Target(), asked.GetName(), asked.GetPassword()}

	// The authentication outlives ctx, because other callers may be waiting for it. It does not use the caller's options,
	// which point to the caller's variables.
	running := l.running.DoChan(user.target+"\x00"+user.name+"\x00"+user.password, func() (any, error) {
		if earlier := l.recall(user); earlier != nil {
			return earlier.answer, earlier.err
		}

		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), AuthTimeout)
		defer cancel()

		received := &pb.AuthenticateResponse{}
		for pause := retry.NewBackoff(minRetryDelay, maxRetryDelay); ; {
			err := invoke(ctx, method, &pb.AuthenticateRequest{Name: user.name, Password: user.password}, received, conn)

			// An etcd that is busy checking passwords accepts some, but cannot commit their tokens in time.
			if errors.Is(Classify(err), tenure.ErrNoLeader) && pause.Wait(ctx) == nil {
				continue
			}

			l.remember(user, received, err)
			return received, err
		}
	})

	select {
	case done := <-running:
		received, _ := done.Val.(*pb.AuthenticateResponse)
		if into, ok := answer.(*pb.AuthenticateResponse); ok && done.Err == nil {
			into.Header, into.Token = received.GetHeader(), received.GetToken()
		}

		return done.Err
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// InterceptStream expires the cached token when a gRPC stream fails without having been canceled: etcd may have
// restarted, in which case new ones need a new token. They also fail when etcd has no leader, but then it keeps its
// tokens.
//
//nolint:ireturn // gRPC demands it.
func (l *Interceptor) InterceptStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	number := l.current()
	opened, err := open(ctx, desc, conn, method, options...)
	if err != nil {
		return nil, err
	}

	return &observedStream{ClientStream: opened, onReceive: func(message any, err error) {
		answer, isWatch := message.(*pb.WatchResponse)
		lost := err != nil && !errors.Is(err, io.EOF) && ctx.Err() == nil &&
			!errors.Is(Classify(err), tenure.ErrNoLeader)
		if lost || isWatch && TokenRefused(errors.New(answer.GetCancelReason())) {
			l.expire(number)
		}
	}}, nil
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

// current returns the number of the latest authentication.
func (l *Interceptor) current() int {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.latest.number
}

// expire makes the next Authenticate request reach etcd, unless number is no longer the latest authentication.
func (l *Interceptor) expire(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.latest.number == number && l.latest.err == nil {
		l.latest.expired = true
	}
}

// recall returns the cached result if it is still valid for user.
func (l *Interceptor) recall(user account) *authResult {
	l.mu.Lock()
	defer l.mu.Unlock()

	valid := TokenReuse
	if l.latest.err != nil {
		valid = refusalReuse
	}

	if l.latest.account != user || l.latest.expired || time.Since(l.latest.at) > valid {
		return nil
	}

	latest := l.latest
	return &latest
}

// remember caches a success or a rejected password. Other errors do not predict the next attempt.
func (l *Interceptor) remember(user account, answer *pb.AuthenticateResponse, err error) {
	if err != nil && !PasswordRefused(err) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.latest = authResult{number: l.latest.number + 1, account: user, at: time.Now(), answer: answer, err: err}
}
