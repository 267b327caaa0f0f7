package etcdstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/txn"
)

// distant is a store behind a faulty network.
type distant struct {
	*Store

	road   *network.Route
	sent   *network.TxnCounter
	server *network.TxnCounter
	direct *clientv3.Client
	near   *Store // another store, on a good one
	group  tenure.Group
}

func startDistant(t *testing.T) *distant {
	t.Helper()
	return startDistantFor(t, 10*time.Second)
}

// startDistantFor sets how soon the store's keeper notices the end of its lease: within a third of that.
func startDistantFor(t *testing.T, ttl time.Duration) *distant {
	t.Helper()
	cluster, server := network.StartEtcd(t)
	d := &distant{sent: network.NewTxnCounter(), server: server, direct: cluster.Client(t), group: harness.Group(t)}
	d.road = network.NewRoute(t, cluster, d.sent.OnClient)
	d.Store = startStore(t, d.road.Client, harness.StartKeeper(t, d.direct, ttl))
	d.near = startStore(t, d.direct, harness.StartKeeper(t, d.direct, 10*time.Second))
	return d
}

// cut has the network hold what the store sends.
func (d *distant) cut() { d.road.Hold(d.session.Txn) }

// dropResponses runs call and drops the responses, while etcd applies n records.
func (d *distant) dropResponses(t *testing.T, n int, call func()) (returned *sync.WaitGroup) {
	t.Helper()
	before := d.server.Sum(d.server.IDs()).Applied
	var cut sync.Once
	d.sent.SetHooks(func(*pb.TxnRequest) { cut.Do(d.road.Proxy.CutToClient) }, nil)
	returned = &sync.WaitGroup{}
	returned.Go(call)
	d.server.Wait(t, "records", func(counts map[string]network.TxnCount) bool {
		applied := 0
		for _, c := range counts {
			applied += c.Applied
		}
		return applied == before+n
	})
	return returned
}

func TestClaim_LostResponseResolvedByRetry(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ids := harness.Partitions(100)
	var won []*Claim
	var err error
	returned := d.dropResponses(t, len(ids), func() { won, err = d.Claim(harness.Context(t), d.group, "owner", ids, nil) })
	d.road.LoseConnection()
	returned.Wait()
	require.NoError(t, err)
	require.Equal(t, ids, idsOf(won), "each winner is reported once, in the order of the claims")
	sum := d.server.Sum(d.server.IDs())
	require.Equal(t, len(ids), sum.Applied, "no claim was applied twice")
	require.Greater(t, sum.Copies, len(ids))
	requireNobodyIdle(t, d.Store, d.group)
	require.NoError(t, won[99].Checkpoint(harness.Context(t), tenure.At(1)))
}

func TestClaim_OutcomeUnknownWhenCanceled(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	ids := harness.Partitions(10)
	var won []*Claim
	var err error
	returned := d.dropResponses(t, len(ids), func() { won, err = d.Claim(ctx, d.group, "owner", ids, nil) })
	cancel()
	returned.Wait()
	require.Empty(t, won)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, tenure.ErrOwnershipLost)
	d.road.Deliver()
	awaitOwnerships(t, d.near, d.group, 0)
	requireNobodyIdle(t, d.Store, d.group)
}

// TestClaim_PartialSuccessReturnsWinnersAndError cancels a call between its first transactions and its last.
func TestClaim_PartialSuccessReturnsWinnersAndError(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	d.session.Txn.Limits.Reduce(rpctypes.ErrTooManyOps, make([]txn.Cond, 16)...) // claims travel in several transactions
	ids := harness.Partitions(96)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	// Eight transactions are answered before the network holds the next, as many as go at a time.
	const answered, stuck = 8, txn.MaxRequestsInFlight
	var mu sync.Mutex
	var begun, ended, early int // early is how many claims are answered
	var late []string
	cut, held := make(chan struct{}), make(chan struct{})
	d.sent.SetHooks(func(req *pb.TxnRequest) {
		mu.Lock()
		begun++
		n := begun
		if n <= answered {
			early += len(network.IDsIn(req))
		} else if n <= answered+stuck {
			late = slices.AppendSeq(late, maps.Keys(network.IDsIn(req)))
		}
		mu.Unlock()
		if n > answered {
			<-cut
		}
		if n == answered+stuck {
			close(held)
		}
	}, func(*pb.TxnRequest) {
		mu.Lock()
		defer mu.Unlock()
		if ended++; ended == answered {
			d.cut()
			close(cut)
		}
	})
	var won []*Claim
	var err error
	var returned sync.WaitGroup
	returned.Go(func() { won, err = d.Claim(ctx, d.group, "owner", ids, nil) })
	<-held
	d.road.AwaitHeld(t, late)
	d.road.DropWrites()
	cancel()
	returned.Wait()
	require.Len(t, won, early)
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown, "some were under way")
	d.road.LoseConnection()
	d.road.Deliver()
	d.server.Wait(t, "late copies", func(counts map[string]network.TxnCount) bool {
		return !slices.ContainsFunc(late, func(id string) bool { return counts[id].Applied == 0 })
	})
	awaitOwnerships(t, d.near, d.group, len(won))
	requireKept(t, d.Store, d.group, idsOf(won)...)
}

// awaitClosing waits until a store has begun to close.
func awaitClosing(t *testing.T, s *Store) {
	t.Helper()
	require.Eventually(t, func() bool {
		call, err := s.session.Begin(t.Context())
		if err == nil {
			call.Done()
		}
		return errors.Is(err, tenure.ErrClosed)
	}, harness.Timeout, time.Millisecond)
}

func TestCheckpoint_LostResponseResolvedByRetry(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", harness.Partitions(writesInFlight))
	var errs []error
	var mu sync.Mutex
	returned := d.dropResponses(t, len(won), func() {
		var writing sync.WaitGroup
		for _, o := range won {
			writing.Go(func() {
				err := o.Checkpoint(harness.Context(t), tenure.At(1))
				mu.Lock()
				defer mu.Unlock()
				errs = append(errs, err)
			})
		}
		writing.Wait()
	})
	_, was := sequences(t, d.direct, d.Store, d.group)
	d.road.LoseConnection()
	returned.Wait()
	require.Equal(t, make([]error, len(won)), errs)
	_, is := sequences(t, d.direct, d.Store, d.group)
	require.Equal(t, was, is, "the second copies changed nothing")
	for _, o := range won {
		require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(2)),
			"the chain goes on")
	}
}

func TestCheckpoint_UnknownOutcomeResolvedBeforeNext(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	o := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var err error
	returned := d.dropResponses(t, 1, func() { err = o.Checkpoint(ctx, tenure.At(1)) })
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, err, context.Canceled)
	waiting, stop := context.WithCancel(harness.Context(t))
	var second error
	returned.Go(func() { second = o.Checkpoint(waiting, tenure.At(2)) })
	o.awaitSent(t, 1)
	stop()
	returned.Wait()
	require.ErrorIs(t, second, context.Canceled)
	require.NotErrorIs(t, second, tenure.ErrOutcomeUnknown, "it was taken back before it was sent")
	d.road.Deliver()
	require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(3)))
	numbers, _ := sequences(t, d.direct, d.Store, d.group)
	require.Equal(t, map[string]int64{"0": 3}, numbers)
}

// TestCheckpoint_OutcomeWhenStolenInFlight steals a partition while one of its checkpoints is in flight. The outcome of
// that checkpoint is known only if nothing was written since.
func TestCheckpoint_OutcomeWhenStolenInFlight(t *testing.T) {
	t.Parallel()
	t.Run("written and replaced", func(t *testing.T) {
		t.Parallel()
		d := startDistant(t)
		o := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
		var err error
		returned := d.dropResponses(t, 1, func() { err = o.Checkpoint(harness.Context(t), tenure.At(1)) })
		require.NoError(t, take(t, d.near, "other", o)[0].Checkpoint(harness.Context(t), tenure.At(2)))
		d.road.LoseConnection()
		returned.Wait()
		require.ErrorIs(t, err, tenure.ErrOwnershipLost)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
		numbers, _ := sequences(t, d.direct, d.Store, d.group)
		require.Equal(t, map[string]int64{"0": 2}, numbers)
		require.Empty(t, kept(d.Store, d.group))
	})
	t.Run("not written", func(t *testing.T) {
		t.Parallel()
		d := startDistant(t)
		o := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
		d.cut()
		before := d.sent.IDs()
		var err error
		var returned sync.WaitGroup
		returned.Go(func() { err = o.Checkpoint(harness.Context(t), tenure.At(1)) })
		d.sent.Wait(t, "a checkpoint", func(counts map[string]network.TxnCount) bool { return len(counts) > len(before) })
		late := slices.DeleteFunc(d.sent.IDs(), func(id string) bool { return slices.Contains(before, id) })
		d.road.AwaitHeld(t, late)
		take(t, d.near, "other", o)
		d.road.LoseConnection()
		returned.Wait()
		require.ErrorIs(t, err, tenure.ErrOwnershipLost)
		require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
		d.road.Deliver()
		d.server.Wait(t, "the late copy", func(counts map[string]network.TxnCount) bool {
			return counts[late[0]].Copies == 2
		})
		numbers, _ := sequences(t, d.direct, d.Store, d.group)
		require.Empty(t, numbers)
	})
}

// TestClose_CanceledWithWritesInFlight closes a store with a canceled context while its writes get no responses. The
// store still revokes its lease.
func TestClose_CanceledWithWritesInFlight(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	o := claimAll(t, d.Store, d.group, "owner", harness.Partitions(2))
	var sent, waiting, claim error
	d.cut()
	var returned sync.WaitGroup
	returned.Go(func() { sent = o[0].Checkpoint(context.Background(), tenure.At(1)) })
	o[0].awaitSent(t, 0)
	returned.Go(func() { waiting = o[0].Checkpoint(context.Background(), tenure.At(2)) })
	o[0].awaitSent(t, 1)
	before := len(d.sent.IDs())
	returned.Go(func() {
		_, claim = d.Claim(context.Background(), d.group, "owner", []string{"2"}, nil)
	})
	d.sent.Wait(t, "a claim", func(counts map[string]network.TxnCount) bool { return len(counts) > before })

	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	require.NoError(t, d.Close(ctx))
	returned.Wait()
	require.ErrorIs(t, sent, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, sent, tenure.ErrClosed)
	require.ErrorIs(t, waiting, tenure.ErrClosed)
	require.NotErrorIs(t, waiting, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, claim, tenure.ErrOutcomeUnknown)
	require.ErrorIs(t, claim, tenure.ErrClosed)
	require.NoError(t, d.Close(context.Background()))

	_, err := d.Claim(harness.Context(t), d.group, "owner", []string{"3"}, nil)
	require.ErrorIs(t, err, tenure.ErrClosed)
	err = o[1].Checkpoint(harness.Context(t), tenure.At(1))
	require.ErrorIs(t, err, tenure.ErrClosed)
	require.ErrorIs(t, d.SetCheckpoint(harness.Context(t), atOf(d.group, "1", 1)), tenure.ErrClosed)
}

// TestClose_WaitsForWrites closes a store while its writes are on a slow link.
func TestClose_WaitsForWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", harness.Partitions(20))
	d.cut()
	errs := make([]error, len(won))
	var returned sync.WaitGroup
	for i, o := range won {
		returned.Go(func() {
			errs[i] = o.Checkpoint(harness.Context(t), tenure.At(1))
		})
	}
	awaitPipeline(t, d.Store, func(p *pipeline) bool { return p.active == len(won) })
	closed := make(chan error, 1)
	go func() { closed <- d.Close(harness.Context(t)) }()
	awaitClosing(t, d.Store)
	d.road.Deliver()
	require.NoError(t, <-closed)
	returned.Wait()
	require.NoError(t, errors.Join(errs...))
	numbers, _ := sequences(t, d.direct, d.Store, d.group)
	require.Len(t, numbers, len(won))
}

// TestClose_WaitsForAbandonedWrites closes a store while an abandoned checkpoint is in flight.
func TestClose_WaitsForAbandonedWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	d.cut()
	ctx, giveUp := context.WithCancel(t.Context())
	written := make(chan error, 1)
	go func() { written <- won.Checkpoint(ctx, tenure.At(1)) }()
	won.awaitSent(t, 0)
	giveUp()
	require.ErrorIs(t, <-written, tenure.ErrOutcomeUnknown)
	closed := make(chan error, 1)
	go func() { closed <- d.Close(harness.Context(t)) }()
	awaitClosing(t, d.Store)
	d.road.LoseConnection() // so that it has to be sent again
	require.NoError(t, <-closed)
	numbers, _ := sequences(t, d.direct, d.near, d.group)
	require.Equal(t, map[string]int64{"0": 1}, numbers)
}

// In TestClose_RejectsWritesAfterDrain, a call that started before Close tries to write after Close has waited for
// all writes. The pipeline belongs to another store and keeps running.
func TestClose_RejectsWritesAfterDrain(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s, err := startStore(t, client, nil).withKeeper(harness.StartKeeper(t, client, 10*time.Second))
	require.NoError(t, err)
	o := claimAll(t, s, group, "owner", []string{"0"})[0]
	call, err := s.session.Begin(t.Context())
	require.NoError(t, err)
	closed := make(chan error, 1)
	go func() { closed <- s.Close(harness.Context(t)) }()
	<-s.session.Context().Done()
	require.ErrorIs(t, s.enqueue(&write{claim: o, queue: &o.queue}), tenure.ErrClosed)
	call.Done()
	require.NoError(t, <-closed)
}

// TestClose_UnblocksClaimWaitingForLease closes a store whose keeper has no trusted term.
func TestClose_UnblocksClaimWaitingForLease(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client, group := cluster.Client(t), harness.Group(t)
	keeper := harness.StartKeeper(t, client, time.Second)
	s := startStore(t, client, keeper)
	term, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)
	cluster.Node(0).Stop()
	<-term.Done()
	claimed := make(chan error, 1)
	go func() {
		_, err := s.Claim(context.Background(), group, "owner", []string{"0"}, nil)
		claimed <- err
	}()
	s.stop(harness.Context(t))
	require.ErrorIs(t, <-claimed, tenure.ErrClosed)
	cluster.Node(0).Restart() // for the keeper to revoke its lease
}
