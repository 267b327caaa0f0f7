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

func (t *simulation) start(interceptors ...grpc.UnaryClientInterceptor) simulatedStore {
	late := &lateRequests{}
	client, link := t.etcd.Client(func(c *clientv3.Config) {
		c.DialOptions = append(c.DialOptions, grpc.WithChainUnaryInterceptor(append(interceptors, late.intercept)...))
	})
	return simulatedStore{startStore(t.T, client, t.keeper(client), &Options{Logger: zap.NewNop()}), link, late}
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
func (t *simulation) deleteRecord(o *Claim) {
	t.Helper()
	_, err := t.direct.Delete(t.Context(), o.key)
	require.NoError(t, err)
}

// lateRequests delays single transactions, as a slow etcd node does. Others overtake them.
type lateRequests struct {
	mu   sync.Mutex
	next *lateRequest
}

// lateRequest reaches etcd when the test delivers it, even if its caller has given up.
type lateRequest struct {
	text                     string
	sent, released, answered chan struct{}
}

// hold delays the next transaction that contains a text.
func (l *lateRequests) hold(text string) *lateRequest {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next = &lateRequest{text, make(chan struct{}), make(chan struct{}), make(chan struct{})}
	return l.next
}

// deliver returns when etcd has answered the request.
func (r *lateRequest) deliver() {
	close(r.released)
	<-r.answered
}

func (l *lateRequests) intercept(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	l.mu.Lock()
	held := l.next
	if held == nil || !hasText(request, held.text) {
		l.mu.Unlock()
		return invoke(ctx, method, request, reply, conn, options...)
	}
	l.next = nil
	l.mu.Unlock()
	close(held.sent)
	return detach(ctx, reply, func(ctx context.Context, reply any) error {
		defer close(held.answered)
		<-held.released
		return invoke(ctx, method, request, reply, conn)
	})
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
	into, _ := reply.(proto.Message)
	answer, done := proto.Clone(into), make(chan error, 1)
	go func() { done <- call(context.WithoutCancel(ctx), answer) }()
	select {
	case err := <-done:
		proto.Merge(into, answer)
		return err
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}
