package lease

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// Unless a test sets another TTL, leases of the fake live for 10 s. Their margin is 1 s.
const (
	fakeTTL    = 10 * time.Second
	fakeMargin = time.Second
	fakeTrust  = fakeTTL - fakeMargin
)

// requestKind names a method of the keeper's etcd interface.
type requestKind string

const (
	grantRequest      requestKind = "grant"
	keepAliveRequest  requestKind = "keepAlive"
	timeToLiveRequest requestKind = "timeToLive"
	readRequest       requestKind = "read"
	revokeRequest     requestKind = "revoke"
	writeRequest      requestKind = "write"
)

// fakeEtcd grants and expires leases as etcd does, in virtual time, behind a network that tests can break.
type fakeEtcd struct {
	// Tests set these before they start a keeper.
	ttl      time.Duration // of all leases
	viaProxy bool          // the client has detected etcd's gRPC proxy

	// suspended is how far the keepers' clock is ahead of their timers, in nanoseconds.
	suspended atomic.Int64

	mu sync.Mutex

	// etcd's state.
	expiries map[clientv3.LeaseID]time.Time
	lastID   clientv3.LeaseID
	header   pb.ResponseHeader

	// Faults.
	delay          func() time.Duration // of each request and each response
	backlog        time.Duration        // for which reads wait in addition
	silent         bool                 // all requests and responses are lost
	dropped        requestKind          // requests and responses of this kind are lost
	ignoreRenewals bool                 // a proxy responds to renewals, but does not forward them
	intercept      func(requestKind, *pb.ResponseHeader) error

	// beforeKeepAlive, if set, is called before each keepalive is sent, without mu. It may block, or fail the request.
	beforeKeepAlive func(context.Context, clientv3.LeaseID) error

	// staleTTLs are a former leader's responses. They replace those to the next requests for the remaining TTL.
	staleTTLs []*pb.LeaseTimeToLiveResponse

	// What keepers have done.
	sent        map[requestKind]int
	keyReads    map[string]int
	renewals    []time.Time        // when each was served
	revocations []clientv3.LeaseID // including those of leases that did not exist
	inFlight    int                // renewals
	maxInFlight int
}

// withFakeEtcd runs a test in virtual time.
func withFakeEtcd(t *testing.T, test func(t *testing.T, etcd *fakeEtcd)) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) {
		test(t, &fakeEtcd{
			ttl:      fakeTTL,
			expiries: map[clientv3.LeaseID]time.Time{},
			header:   pb.ResponseHeader{ClusterId: 1, Revision: 10, RaftTerm: 5},
			delay:    func() time.Duration { return 0 },
			sent:     map[requestKind]int{},
			keyReads: map[string]int{},
		})
	})
}

// elapse advances virtual time by d, and lets the keepers do what is due by then.
func elapse(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// Keepers and their machine.

func (f *fakeEtcd) newKeeper(ctx context.Context) (*Keeper, error) {
	return newKeeper(ctx, f, Options{TTL: f.ttl, ReadKey: defaultReadKey, Logger: zap.NewNop(), Clock: f.now})
}

// startKeeper starts a keeper, and closes it when the test ends.
func (f *fakeEtcd) startKeeper(t *testing.T) *Keeper {
	t.Helper()

	keeper, err := f.newKeeper(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() {
		f.heal()
		require.NoError(t, keeper.Close(context.Background()))
	})

	return keeper
}

// now is the keepers' clock.
func (f *fakeEtcd) now() time.Duration {
	return time.Duration(time.Now().UnixNano() + f.suspended.Load())
}

// suspendMachine advances the keepers' clock, but not their timers.
func (f *fakeEtcd) suspendMachine(d time.Duration) { f.suspended.Add(int64(d)) }

// Faults.

// update changes the fake while keepers use it.
func (f *fakeEtcd) update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()

	change()
}

// silence loses all requests and responses.
func (f *fakeEtcd) silence() { f.update(func() { f.silent = true }) }

// delayMessages delays each request and each response by d.
func (f *fakeEtcd) delayMessages(d time.Duration) {
	f.update(func() { f.delay = func() time.Duration { return d } })
}

// holdMessagesUntil delays all requests and responses until the same moment.
func (f *fakeEtcd) holdMessagesUntil(end time.Time) {
	f.update(func() { f.delay = func() time.Duration { return max(0, time.Until(end)) } })
}

// onRequest calls intercept, instead of any earlier one, for each request that arrives. intercept may change the header
// of the response, or fail the request. It is called with mu held.
func (f *fakeEtcd) onRequest(intercept func(requestKind, *pb.ResponseHeader) error) {
	f.update(func() { f.intercept = intercept })
}

func (f *fakeEtcd) failRequests(err error) {
	f.onRequest(func(requestKind, *pb.ResponseHeader) error { return err })
}

func (f *fakeEtcd) failRequestsUntil(end time.Time, err error) {
	f.onRequest(func(requestKind, *pb.ResponseHeader) error {
		if time.Now().Before(end) {
			return err
		}

		return nil
	})
}

// changeHeaders changes the responses to one kind of request.
func (f *fakeEtcd) changeHeaders(of requestKind, change func(*pb.ResponseHeader)) {
	f.onRequest(func(kind requestKind, header *pb.ResponseHeader) error {
		if kind == of {
			change(header)
		}

		return nil
	})
}

// stopForwardingRenewals makes a proxy respond to renewals by itself.
func (f *fakeEtcd) stopForwardingRenewals() { f.update(func() { f.ignoreRenewals = true }) }

// heal clears all faults. Messages that were lost stay lost.
func (f *fakeEtcd) heal() {
	f.update(func() {
		f.delay = func() time.Duration { return 0 }
		f.silent = false
		f.dropped = ""
		f.beforeKeepAlive = nil
		f.ignoreRenewals = false
		f.intercept = nil
	})
}

// Events in etcd.

func (f *fakeEtcd) electLeader() { f.update(func() { f.header.RaftTerm++ }) }

func (f *fakeEtcd) replaceCluster() { f.update(func() { f.header.ClusterId++ }) }

func (f *fakeEtcd) restoreOlderSnapshot() { f.update(func() { f.header.Revision-- }) }

func (f *fakeEtcd) deleteLease(term *Term) { f.update(func() { delete(f.expiries, term.ID()) }) }

// extendLease keeps a lease from expiring during the test. A new etcd leader extends leases too, if only by a TTL.
func (f *fakeEtcd) extendLease(term *Term) {
	f.update(func() { f.expiries[term.ID()] = time.Now().Add(time.Hour) })
}

// loseTermInOutage silences etcd until the keeper's term has ended, and returns that term. Its lease outlasts the
// outage, so it exists until the keeper revokes it.
func (f *fakeEtcd) loseTermInOutage(t *testing.T, keeper *Keeper) *Term {
	t.Helper()

	term := awaitTerm(t, keeper)
	f.silence()
	awaitEnd(t, term, tenure.ErrUnreachable)

	f.extendLease(term)
	f.heal()

	return term
}

// Observations.

func (f *fakeEtcd) leaseExpiry(term *Term) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.expiries[term.ID()]
}

func (f *fakeEtcd) hasLease(term *Term) bool { return time.Now().Before(f.leaseExpiry(term)) }

// count returns how many requests of a kind were sent, including those that were lost.
func (f *fakeEtcd) count(kind requestKind) int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.sent[kind]
}

func (f *fakeEtcd) readsOf(key string) int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.keyReads[key]
}

// takeRenewals returns when renewals were served since the previous call.
func (f *fakeEtcd) takeRenewals() []time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()

	renewals := f.renewals
	f.renewals = nil
	return renewals
}

func (f *fakeEtcd) wasAskedToRevoke(term *Term) bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	return slices.Contains(f.revocations, term.ID())
}

func (f *fakeEtcd) maxConcurrentRenewals() int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.maxInFlight
}

// The keeper's etcd interface.

func (f *fakeEtcd) Grant(ctx context.Context, _ time.Duration) (*pb.LeaseGrantResponse, error) {
	response := &pb.LeaseGrantResponse{TTL: wholeSeconds(f.ttl)}
	header, err := f.roundTrip(ctx, grantRequest, func() error {
		f.lastID++
		f.expiries[f.lastID] = time.Now().Add(f.ttl)
		response.ID = int64(f.lastID)
		return nil
	})

	response.Header = header
	return response, err
}

func (*fakeEtcd) ShortestTTL(context.Context) (time.Duration, error) { return 2 * time.Second, nil }

func (f *fakeEtcd) KeepAlive(
	ctx context.Context, id clientv3.LeaseID, _ time.Duration,
) (*pb.LeaseKeepAliveResponse, bool, error) {
	f.update(func() {
		f.inFlight++
		f.maxInFlight = max(f.maxInFlight, f.inFlight)
	})
	defer f.update(func() { f.inFlight-- })

	var before func(context.Context, clientv3.LeaseID) error
	f.update(func() { before = f.beforeKeepAlive })

	if before != nil {
		if err := before(ctx, id); err != nil {
			return nil, f.viaProxy, etcdrpc.Classify(err)
		}
	}

	response := &pb.LeaseKeepAliveResponse{ID: int64(id)}
	header, err := f.roundTrip(ctx, keepAliveRequest, func() error {
		f.renewals = append(f.renewals, time.Now())
		response.TTL = wholeSeconds(f.renew(id))
		return nil
	})

	response.Header = header
	return response, f.viaProxy, err
}

// renew serves a renewal, and returns the TTL for its response. The caller must hold mu.
func (f *fakeEtcd) renew(id clientv3.LeaseID) time.Duration {
	left := time.Until(f.expiries[id])

	switch {
	case left <= 0:
		return 0
	case !f.ignoreRenewals:
		f.expiries[id] = time.Now().Add(f.ttl)
		return f.ttl
	case f.viaProxy:
		return f.ttl // etcd's response to an earlier renewal
	default:
		return left
	}
}

func (f *fakeEtcd) TimeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	response := &pb.LeaseTimeToLiveResponse{ID: int64(id), TTL: -1}
	header, err := f.roundTrip(ctx, timeToLiveRequest, func() error {
		if left := time.Until(f.expiries[id]); left > 0 {
			response.TTL = wholeSeconds(left)
			response.GrantedTTL = wholeSeconds(f.ttl)
		}

		return nil
	})

	f.update(func() {
		if err == nil && len(f.staleTTLs) > 0 {
			response = f.staleTTLs[0]
			f.staleTTLs = f.staleTTLs[1:]
			header.RaftTerm--
		}
	})

	response.Header = header
	return response, err
}

func (f *fakeEtcd) Read(
	ctx context.Context, reads []clientv3.Op, _ time.Duration,
) (*clientv3.TxnResponse, time.Duration, error) {
	sent := time.Now()

	var backlog time.Duration
	f.update(func() { backlog = f.backlog })

	if backlog > 0 {
		_ = retry.Sleep(ctx, backlog) // If ctx is canceled, the round trip fails.
	}

	header, err := f.roundTrip(ctx, readRequest, func() error {
		for _, read := range reads {
			f.keyReads[string(read.KeyBytes())]++
		}

		return nil
	})

	return &clientv3.TxnResponse{Header: header}, time.Since(sent), err
}

func (f *fakeEtcd) Revoke(ctx context.Context, id clientv3.LeaseID) error {
	_, err := f.roundTrip(ctx, revokeRequest, func() error {
		f.revocations = append(f.revocations, id)
		if !time.Now().Before(f.expiries[id]) {
			return rpctypes.ErrLeaseNotFound
		}

		delete(f.expiries, id)
		return nil
	})

	return err
}

func (f *fakeEtcd) RevokeWithCopies(ctx context.Context, id clientv3.LeaseID) error {
	return f.Revoke(ctx, id)
}

func (f *fakeEtcd) GrantWithCopies(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error) {
	granted, err := f.Grant(ctx, ttl)
	return clientv3.LeaseID(granted.GetID()), err
}

func (f *fakeEtcd) WriteWithCopies(ctx context.Context, _ []clientv3.Op, _ time.Duration) error {
	_, err := f.roundTrip(ctx, writeRequest, func() error { return nil })
	return err
}

func (*fakeEtcd) Close() {}

// roundTrip carries a request to etcd, calls serve there with mu held, and carries the response back.
func (f *fakeEtcd) roundTrip(ctx context.Context, kind requestKind, serve func() error) (*pb.ResponseHeader, error) {
	f.update(func() { f.sent[kind]++ })
	if lost := f.travel(ctx, kind); lost != nil {
		return nil, lost
	}

	header := &pb.ResponseHeader{}
	var err error
	f.update(func() {
		header.ClusterId = f.header.GetClusterId()
		header.Revision = f.header.GetRevision()
		header.RaftTerm = f.header.GetRaftTerm()

		if f.intercept != nil {
			err = f.intercept(kind, header)
		}

		if err == nil {
			err = serve()
		}
	})

	if lost := f.travel(ctx, kind); lost != nil {
		return nil, lost
	}

	return header, etcdrpc.Classify(err)
}

// travel waits for one trip through the network. For a message that is lost, it waits until ctx is canceled.
func (f *fakeEtcd) travel(ctx context.Context, kind requestKind) error {
	f.mu.Lock()
	isLost := f.silent || f.dropped == kind
	delay := f.delay()
	f.mu.Unlock()

	if isLost {
		<-ctx.Done()
		return etcdrpc.Classify(ctx.Err())
	}

	return etcdrpc.Classify(retry.Sleep(ctx, delay))
}

func wholeSeconds(d time.Duration) int64 { return int64(d / time.Second) }
