package etcdstore

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/lease"
)

// simulation is a test with a simulated etcd, in virtual time.
type simulation struct {
	*testing.T

	etcd   *etcdsim.Etcd
	direct *clientv3.Client // without faults
	tool   *Store           // without faults, and without a lease
	group  tenure.Group
	began  time.Time
}

// simulate runs a test in a synctest bubble. The seed determines the random choices of the simulated etcd.
func simulate(t *testing.T, seed uint64, test func(t *simulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &simulation{T: t, etcd: etcdsim.New(t, seed), group: tenure.NewGroup("orders", "billing"), began: time.Now()}
		s.direct, _ = s.etcd.Client()
		s.tool = startStore(t, s.direct, nil, &Options{Logger: zap.NewNop()})

		test(s)
	})
}

// pass advances virtual time.
func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // in a synctest bubble, whose clock this moves
}

// keeper starts a keeper that measures trust in virtual time. The store that gets it closes it.
func (t *simulation) keeper(client *clientv3.Client) *lease.Keeper {
	clock := func() time.Duration { return time.Since(t.began) }
	keeper, err := lease.NewKeeper(t.Context(), client, &lease.Options{Logger: zap.NewNop(), Clock: clock})
	require.NoError(t, err)

	return keeper
}

// simulatedStore is a store with its own network.
type simulatedStore struct {
	*Store

	link *etcdsim.Link
	late *lateRequests
}

// start starts a store with its own lease. The interceptors see all its unary requests.
func (t *simulation) start(interceptors ...grpc.UnaryClientInterceptor) simulatedStore {
	late := &lateRequests{}
	client, link := t.interceptedClient(append(interceptors, late.intercept)...)
	store := startStore(t.T, client, t.keeper(client), &Options{Logger: zap.NewNop()})

	return simulatedStore{Store: store, link: link, late: late}
}

// interceptedClient returns a client whose unary requests pass through the interceptors, and its network.
func (t *simulation) interceptedClient(interceptors ...grpc.UnaryClientInterceptor) (*clientv3.Client, *etcdsim.Link) {
	return t.etcd.Client(func(c *clientv3.Config) {
		c.DialOptions = append(c.DialOptions, grpc.WithChainUnaryInterceptor(interceptors...))
	})
}

// own claims partition 0, and requires that the claim succeeds.
func (t *simulation) own(s simulatedStore, owner string) *Claim {
	t.Helper()
	return claimAll(t.T, s.Store, t.group, owner, []string{"0"})[0]
}

// claim claims partition 0, and returns the owner's claims.
func (t *simulation) claim(s simulatedStore, owner string, options *ClaimOptions) []*Claim {
	t.Helper()
	owned, err := s.Claim(t.Context(), t.group, owner, []string{"0"}, options)
	require.NoError(t, err)
	return owned
}

// within returns a context with a timeout.
func (t *simulation) within(timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// requirePosition requires that partition 0 has a checkpoint at a sequence number.
func (t *simulation) requirePosition(want int64) {
	t.Helper()
	numbers, _ := sequences(t.T, t.direct, t.tool, t.group)
	require.Equal(t, want, numbers["0"])
}

// deleteRecord deletes the record of an ownership, as an operator can.
func (t *simulation) deleteRecord(claim *Claim) {
	t.Helper()
	_, err := t.direct.Delete(t.Context(), claim.key)
	require.NoError(t, err)
}

// lateRequests delays single transactions, as a slow etcd node does. Others overtake them.
type lateRequests struct {
	mu   sync.Mutex
	next *lateRequest
}

// lateRequest reaches etcd when the test delivers it, even if its caller has given up.
type lateRequest struct {
	text     string
	sent     chan struct{} // closed when the client has sent it
	released chan struct{} // closed when the test lets it continue to etcd
	answered chan struct{} // closed when etcd has answered it
}

// hold delays the next transaction that contains a text.
func (l *lateRequests) hold(text string) *lateRequest {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.next = &lateRequest{
		text: text, sent: make(chan struct{}), released: make(chan struct{}), answered: make(chan struct{}),
	}

	return l.next
}

// deliver lets the request reach etcd, and returns when etcd has answered it.
func (r *lateRequest) deliver() {
	close(r.released)
	<-r.answered
}

func (l *lateRequests) intercept(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	held := l.match(request)
	if held == nil {
		return invoke(ctx, method, request, reply, conn, options...)
	}

	close(held.sent)

	return detach(ctx, reply, func(ctx context.Context, reply any) error {
		defer close(held.answered)
		<-held.released

		return invoke(ctx, method, request, reply, conn)
	})
}

// match returns the pending hold if it applies to a request, or nil. Each hold applies once, so a retry passes.
func (l *lateRequests) match(request any) *lateRequest {
	l.mu.Lock()
	defer l.mu.Unlock()

	held := l.next
	if held == nil || !hasText(request, held.text) {
		return nil
	}

	l.next = nil

	return held
}

// hasText reports whether a request is a transaction that contains a text.
func hasText(request any, text string) bool {
	txn, ok := request.(*pb.TxnRequest)
	if !ok {
		return false
	}

	encoded, _ := proto.Marshal(txn) // It never fails: the client encodes it too.

	return bytes.Contains(encoded, []byte(text))
}

// detach makes a call that continues after ctx is canceled. Its goroutine ends with the test's bubble.
func detach(ctx context.Context, reply any, call func(ctx context.Context, reply any) error) error {
	// The call gets its own reply, because it may write to it after the caller has returned.
	into, _ := reply.(proto.Message)
	answer := proto.Clone(into)
	done := make(chan error, 1)
	go func() { done <- call(context.WithoutCancel(ctx), answer) }()

	select {
	case err := <-done:
		proto.Merge(into, answer)
		return err
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}
