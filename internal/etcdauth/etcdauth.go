// Package etcdauth keeps the number of logins low that clients with a password send to etcd.
//
// etcd's client logs in for each stream that it opens, and for each request that was sent with an expired token. etcd
// spends about 70 ms of processor time on a login, also if the client has given up in the meantime. So clients that
// repeat logins after a timeout can keep etcd busy with nothing else.
package etcdauth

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
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/etcderr"
)

const (
	// Timeout limits a login. It is long because all clients of a fleet log in at once after a restart of etcd.
	Timeout = 2 * time.Minute

	// TokenReuse is how long new streams may use the token of an earlier login. By default, etcd's tokens are valid for
	// five minutes, and a stream whose token has expired cannot start watches.
	TokenReuse = time.Minute

	// refusalReuse is how long a client does not send a refused password again. A refusal costs etcd as much as a login.
	refusalReuse = 10 * time.Second

	// The delay before a login is repeated that etcd has answered with an error grows between these.
	minRetryDelay, maxRetryDelay = 500 * time.Millisecond, 5 * time.Second
)

// HasPassword reports whether the client logs in.
func HasPassword(client *clientv3.Client) bool { return client.Username != "" && client.Password != "" }

// Logins shares logins between the requests and streams of a client.
type Logins struct {
	running singleflight.Group

	mu     sync.Mutex
	latest login
}

// login is a login that etcd has answered.
type login struct {
	number  int
	account account
	at      time.Time
	answer  *pb.AuthenticateResponse
	err     error // etcd refused the password

	// expired is set when etcd no longer accepts the token, or may have forgotten it: etcd keeps tokens in memory.
	expired bool
}

// account is whose login it is. The target differs between clients, which may have been given the same options.
type account struct{ target, name, password string }

// InterceptRequest answers requests for a login. It also notes whether etcd accepts the token of all others. If it does
// not, the client logs in and repeats the request.
func (l *Logins) InterceptRequest(
	ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	asked, isLogin := request.(*pb.AuthenticateRequest)
	if !isLogin {
		number := l.current()
		err := invoke(ctx, method, request, answer, conn, options...)
		if etcderr.TokenRefused(err) {
			l.expire(number)
		}
		return err
	}
	user := account{conn.Target(), asked.GetName(), asked.GetPassword()}
	// The login does not end with ctx, because others may wait for it, too. It does not use the caller's options, which
	// have pointers to the caller's variables.
	running := l.running.DoChan(user.target+"\x00"+user.name+"\x00"+user.password, func() (any, error) {
		if earlier := l.recall(user); earlier != nil {
			return earlier.answer, earlier.err
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), Timeout)
		defer cancel()
		received := &pb.AuthenticateResponse{}
		for pause := backoff.New(minRetryDelay, maxRetryDelay); ; {
			err := invoke(ctx, method, &pb.AuthenticateRequest{Name: user.name, Password: user.password}, received, conn)
			// An etcd that is busy with logins accepts some passwords, but cannot commit the tokens in time.
			if errors.Is(etcderr.Classify(err), tenure.ErrNoLeader) && pause.Wait(ctx) == nil {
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

// InterceptStream notes when a stream ends that the client has not canceled. etcd may have been restarted, and new
// streams then need a new token. Streams also end when etcd has no leader, but then it keeps its tokens.
//
//nolint:ireturn // gRPC demands it.
func (l *Logins) InterceptStream(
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
			!errors.Is(etcderr.Classify(err), tenure.ErrNoLeader)
		if lost || isWatch && etcderr.TokenRefused(errors.New(answer.GetCancelReason())) {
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

// current returns the number of the latest login.
func (l *Logins) current() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latest.number
}

// expire makes the next request for a login reach etcd, unless there has been one since the given number was current.
func (l *Logins) expire(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest.number == number && l.latest.err == nil {
		l.latest.expired = true
	}
}

// recall returns the latest login if it may answer another request.
func (l *Logins) recall(user account) *login {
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

// remember stores the outcome of a login. Other errors than a refusal say nothing about the next attempt.
func (l *Logins) remember(user account, answer *pb.AuthenticateResponse, err error) {
	if err != nil && !etcderr.PasswordRefused(err) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latest = login{number: l.latest.number + 1, account: user, at: time.Now(), answer: answer, err: err}
}
