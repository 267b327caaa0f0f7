package etcdstore

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

// distant is a store behind a faulty network, with its own etcd. Its keeper reaches etcd directly, so the faults do not
// affect its lease.
type distant struct {
	*Store

	route  *network.Route
	sent   *network.TxnCounter // what the store has sent
	server *network.TxnCounter // what etcd has received and applied
	direct *clientv3.Client    // without faults
	near   *Store              // another store, without faults
	group  tenure.Group

	sentBeforeCut     []string // the IDs of the records that the store had sent before cut
	appliedBeforeHold int      // the number of records that etcd had applied before holdResponses
}

func startDistant(t *testing.T) *distant {
	t.Helper()
	return startDistantFor(t, 10*time.Second)
}

// startDistantFor sets the TTL of the store's lease. Its keeper notices a revocation within a third of that.
func startDistantFor(t *testing.T, ttl time.Duration) *distant {
	t.Helper()
	cluster, server := network.StartEtcd(t)

	d := &distant{sent: network.NewTxnCounter(), server: server, direct: cluster.Client(t), group: harness.Group(t)}
	d.route = network.NewRoute(t, cluster, d.sent.OnClient)
	d.Store = startStore(t, d.route.Client, harness.StartKeeper(t, d.direct, ttl))
	d.near = startWithKeeper(t, d.direct)

	return d
}

// own claims partitions for the store's owner, and requires that it has all of them afterwards.
func (d *distant) own(t *testing.T, partitions ...string) []*Claim {
	t.Helper()
	return claimAll(t, d.Store, d.group, "owner", partitions)
}

// beginClaim starts to claim partitions for the store's owner.
func (d *distant) beginClaim(t *testing.T, partitions []string, options *ClaimOptions) *claimInFlight {
	t.Helper()
	return beginClaimOn(t, d.Store, d.group, partitions, options)
}

// cut makes the network hold the store's requests.
func (d *distant) cut() {
	d.sentBeforeCut = d.sent.IDs()
	d.route.Hold(d.session.Txn)
}

// awaitHeld waits until the network holds the requests for at least n records, and returns the IDs of those records.
func (d *distant) awaitHeld(t *testing.T, n int) []string {
	t.Helper()
	d.sent.Wait(t, "requests", func(counts map[string]network.TxnCount) bool {
		return len(counts) >= len(d.sentBeforeCut)+n
	})

	held := slices.DeleteFunc(d.sent.IDs(), func(id string) bool { return slices.Contains(d.sentBeforeCut, id) })
	d.route.AwaitHeld(t, held)

	return held
}

// holdResponses makes the network hold etcd's responses, starting with the store's next write.
func (d *distant) holdResponses() {
	d.appliedBeforeHold = d.server.Sum(d.server.IDs()).Applied

	var once sync.Once
	d.sent.SetHooks(func(*pb.TxnRequest) { once.Do(d.route.Proxy.CutToClient) }, nil)
}

// awaitApplied waits until etcd has applied n claims or checkpoints since holdResponses.
func (d *distant) awaitApplied(t *testing.T, n int) {
	t.Helper()
	d.server.Wait(t, "records", func(counts map[string]network.TxnCount) bool {
		applied := 0
		for _, count := range counts {
			applied += count.Applied
		}

		return applied == d.appliedBeforeHold+n
	})
}

// breakConnection loses the responses that the network holds. The store reconnects without faults, and resends the
// requests that it is waiting for. Held requests still reach etcd after deliverHeld.
func (d *distant) breakConnection() { d.route.LoseConnection() }

// deliverHeld delivers what the network holds, and ends the fault.
func (d *distant) deliverHeld() { d.route.Deliver() }

// ownershipKey returns the key of a partition's ownership record.
func (d *distant) ownershipKey(partition string) string {
	return d.session.Keys.Key(d.group, record.KindOwnership, partition)
}

// positions returns the sequence numbers of the stored checkpoints, by partition.
func (d *distant) positions(t *testing.T) map[string]int64 {
	t.Helper()
	positions, _ := sequences(t, d.direct, d.Store, d.group)

	return positions
}

// callInFlight is a call that runs while the test continues.
type callInFlight struct {
	t      *testing.T
	cancel context.CancelFunc
	result chan error
}

// beginCall starts a call. Its context has no deadline.
func beginCall(t *testing.T, call func(context.Context) error) *callInFlight {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)

	c := &callInFlight{t: t, cancel: cancel, result: make(chan error, 1)}
	go func() { c.result <- call(ctx) }()

	return c
}

// beginCheckpoint starts to write a checkpoint.
func (c *Claim) beginCheckpoint(t *testing.T, sequence int64) *callInFlight {
	t.Helper()
	return beginCall(t, func(ctx context.Context) error { return c.Checkpoint(ctx, tenure.At(sequence)) })
}

// wait returns the call's error.
func (c *callInFlight) wait() error {
	c.t.Helper()
	select {
	case err := <-c.result:
		return err
	case <-time.After(harness.Timeout):
		require.FailNow(c.t, "the call has not returned")
		return nil
	}
}

// giveUp cancels the call's context, and returns its error.
func (c *callInFlight) giveUp() error {
	c.t.Helper()
	c.cancel()

	return c.wait()
}

// claimInFlight is a call of Claim that runs while the test continues.
type claimInFlight struct {
	*callInFlight

	won []*Claim // set when the call has returned
}

// beginClaimOn starts to claim partitions for the owner "owner".
func beginClaimOn(
	t *testing.T, s *Store, group tenure.Group, partitions []string, options *ClaimOptions,
) *claimInFlight {
	t.Helper()
	c := &claimInFlight{}
	c.callInFlight = beginCall(t, func(ctx context.Context) (err error) {
		c.won, err = s.Claim(ctx, group, "owner", partitions, options)
		return err
	})

	return c
}

// errorsOfConcurrentCalls makes n calls concurrently, and returns the error of each.
func errorsOfConcurrentCalls(n int, call func(i int) error) []error {
	errs := make([]error, n)

	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { errs[i] = call(i) })
	}
	running.Wait()

	return errs
}

// writeOnEachClaim writes a checkpoint for each claim concurrently, and returns the error of each.
func writeOnEachClaim(ctx context.Context, claims []*Claim, sequence int64) []error {
	return errorsOfConcurrentCalls(len(claims), func(i int) error {
		return claims[i].Checkpoint(ctx, tenure.At(sequence))
	})
}

// stalledTxn is one writing transaction that stops inside the client until the test resumes it. Others overtake it.
type stalledTxn struct {
	t       *testing.T
	chosen  atomic.Bool
	stalled chan struct{}
	resumed chan struct{}
}

// stallNextRequest stalls a client's next writing transaction before it is sent.
func stallNextRequest(t *testing.T, client *network.TxnCounter) *stalledTxn {
	t.Helper()
	s := &stalledTxn{t: t, stalled: make(chan struct{}), resumed: make(chan struct{})}
	client.SetHooks(s.stallFirst, nil)

	return s
}

// stallNextResponse stalls a client's next writing transaction after etcd has responded.
func stallNextResponse(t *testing.T, client *network.TxnCounter) *stalledTxn {
	t.Helper()
	s := &stalledTxn{t: t, stalled: make(chan struct{}), resumed: make(chan struct{})}
	client.SetHooks(nil, s.stallFirst)

	return s
}

func (s *stalledTxn) stallFirst(*pb.TxnRequest) {
	if !s.chosen.CompareAndSwap(false, true) {
		return
	}

	close(s.stalled)
	select {
	case <-s.resumed:
	case <-s.t.Context().Done():
	}
}

// await waits until the transaction has stalled.
func (s *stalledTxn) await() {
	s.t.Helper()
	select {
	case <-s.stalled:
	case <-time.After(harness.Timeout):
		require.FailNow(s.t, "the client has sent no transaction")
	}
}

// resume lets the transaction continue.
func (s *stalledTxn) resume() { close(s.resumed) }
