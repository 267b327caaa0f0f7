package lease

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/etcdrpc"
)

// fakeEtcd grants and expires leases as etcd does, in virtual time, behind a network that tests can break.
type fakeEtcd struct {
	mu       sync.Mutex
	leases   map[clientv3.LeaseID]time.Time // when each expires
	ttl      time.Duration                  // granted, if not as asked
	lastID   clientv3.LeaseID
	header   pb.ResponseHeader
	delay    func() time.Duration // each way
	silent   bool                 // requests get no answer and do nothing
	hang     string               // the same for requests of this name
	relayed  bool                 // through a proxy that the client has detected
	idle     bool                 // renewals are acknowledged but not applied
	answer   func(request string, header *pb.ResponseHeader) error
	requests map[string]int
	busy     int // renewals in flight
	mostBusy int
	revoked  []clientv3.LeaseID
}

func newFakeEtcd() *fakeEtcd {
	return &fakeEtcd{
		leases:   map[clientv3.LeaseID]time.Time{},
		header:   pb.ResponseHeader{ClusterId: 1, Revision: 10, RaftTerm: 5},
		delay:    func() time.Duration { return 0 },
		requests: map[string]int{},
	}
}

// travel waits for one trip through the network. Requests that are sent while it is silent never arrive.
func (f *fakeEtcd) travel(ctx context.Context, name string) error {
	f.mu.Lock()
	silent, delay := f.silent || f.hang == name, f.delay()
	f.mu.Unlock()
	if silent {
		<-ctx.Done()
		return etcdrpc.Classify(ctx.Err())
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return etcdrpc.Classify(ctx.Err())
	}
}

// request travels to the server, runs serve there, and travels back.
func (f *fakeEtcd) request(ctx context.Context, name string, serve func() error) (*pb.ResponseHeader, error) {
	f.mu.Lock()
	f.requests[name]++
	f.mu.Unlock()
	if err := f.travel(ctx, name); err != nil {
		return nil, err
	}
	f.mu.Lock()
	header := &pb.ResponseHeader{
		ClusterId: f.header.GetClusterId(), MemberId: f.header.GetMemberId(),
		Revision: f.header.GetRevision(), RaftTerm: f.header.GetRaftTerm(),
	}
	var err error
	if f.answer != nil {
		err = f.answer(name, header)
	}
	if err == nil {
		err = serve()
	}
	f.mu.Unlock()
	if lost := f.travel(ctx, name); lost != nil {
		return nil, lost
	}
	return header, etcdrpc.Classify(err)
}

func (f *fakeEtcd) grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	granted := &pb.LeaseGrantResponse{}
	header, err := f.request(ctx, "grant", func() error {
		if f.ttl > 0 {
			ttl = f.ttl
		}
		f.lastID++
		f.leases[f.lastID] = time.Now().Add(ttl)
		granted.ID, granted.TTL = int64(f.lastID), int64(ttl/time.Second)
		return nil
	})
	granted.Header = header
	return granted, err
}

func (*fakeEtcd) shortestTTL(context.Context) (time.Duration, error) { return 2 * time.Second, nil }

func (f *fakeEtcd) keepAlive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseKeepAliveResponse, bool, error) {
	f.mu.Lock()
	viaProxy := f.relayed
	f.busy++
	f.mostBusy = max(f.mostBusy, f.busy)
	ttl := 10 * time.Second
	if f.ttl > 0 {
		ttl = f.ttl
	}
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.busy--
	}()
	header, err := f.request(ctx, "keepAlive", func() error {
		if !time.Now().Before(f.leases[id]) {
			ttl = 0
			return nil
		}
		switch {
		case !f.idle:
			f.leases[id] = time.Now().Add(ttl)
		case !viaProxy:
			ttl = time.Until(f.leases[id])
		}
		return nil
	})
	return &pb.LeaseKeepAliveResponse{Header: header, ID: int64(id), TTL: int64(ttl / time.Second)}, viaProxy, err
}

func (f *fakeEtcd) timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	answer := &pb.LeaseTimeToLiveResponse{ID: int64(id), TTL: -1}
	header, err := f.request(ctx, "timeToLive", func() error {
		if left := time.Until(f.leases[id]); left > 0 {
			answer.TTL, answer.GrantedTTL = int64(left/time.Second), int64(cmp.Or(f.ttl, 10*time.Second)/time.Second)
		}
		return nil
	})
	answer.Header = header
	return answer, err
}

func (f *fakeEtcd) read(ctx context.Context, reads []clientv3.Op) (*clientv3.TxnResponse, error) {
	header, err := f.request(ctx, "read", func() error {
		for _, read := range reads {
			f.requests["read "+string(read.KeyBytes())]++
		}
		return nil
	})
	return &clientv3.TxnResponse{Header: header}, err
}

func (f *fakeEtcd) revoke(ctx context.Context, id clientv3.LeaseID) error {
	_, err := f.request(ctx, "revoke", func() error {
		if !time.Now().Before(f.leases[id]) {
			return rpctypes.ErrLeaseNotFound
		}
		delete(f.leases, id)
		f.revoked = append(f.revoked, id)
		return nil
	})
	return err
}

func (f *fakeEtcd) close() {}

// set changes the fake while a keeper uses it.
func (f *fakeEtcd) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fakeEtcd) alive(id clientv3.LeaseID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Now().Before(f.leases[id])
}

func (f *fakeEtcd) count(request string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.requests[request]
}

// overlap returns the maximum number of concurrent renewals.
func (f *fakeEtcd) overlap() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mostBusy
}

// bubbleClock is the clock of a synctest bubble, plus any suspended time that its timers do not see.
type bubbleClock struct {
	suspended atomic.Int64
}

func (c *bubbleClock) now() time.Duration {
	return time.Duration(time.Now().UnixNano() + c.suspended.Load())
}

// fakeKeeper returns a keeper on the fake, closed when the test ends.
func fakeKeeper(t *testing.T, f *fakeEtcd, now func() time.Duration) *Keeper {
	t.Helper()
	ttl := 10 * time.Second
	if f.ttl > 0 {
		ttl = f.ttl
	}
	k, err := newKeeper(t.Context(), f, Options{TTL: ttl, ReadKey: defaultReadKey, Logger: zap.NewNop(), Clock: now})
	require.NoError(t, err)
	t.Cleanup(func() {
		f.set(func() {
			f.silent, f.hang, f.answer = false, "", nil
			f.delay = func() time.Duration { return 0 }
		})
		require.NoError(t, k.Close(context.Background()))
	})
	return k
}

// fakeDependent is a dependent whose calls run functions.
type fakeDependent struct {
	reclaim func(ctx context.Context, term *Term, cause error) error
	close   func(ctx context.Context)

	observed atomic.Int64 // the revision of the latest answer
}

func (h *fakeDependent) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	reads := []clientv3.Op{clientv3.OpGet("/dependent/"), clientv3.OpGet("/followed/", clientv3.WithPrefix())}
	return reads, func(answer *clientv3.TxnResponse) { h.observed.Store(answer.Header.GetRevision()) }
}

func (h *fakeDependent) Reclaim(ctx context.Context, term *Term, cause error) error {
	if h.reclaim == nil {
		return nil
	}
	return h.reclaim(ctx, term, cause)
}

func (h *fakeDependent) Close(ctx context.Context) {
	if h.close != nil {
		h.close(ctx)
	}
}

var errBoo = errors.New("boo")
