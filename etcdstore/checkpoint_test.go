package etcdstore

import (
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
)

// A caller that waits for each checkpoint before it writes the next pays for one writing transaction each.
func TestCheckpoint_SingleCallerUsesOneRequestEach(t *testing.T) {
	t.Parallel()
	endpoints := etcdtest.Start(t).Endpoints()

	for name, write := range map[string]func(f *writerFixture, sequence int64) error{
		"of an owner": func(f *writerFixture, sequence int64) error {
			return f.claims[0].Checkpoint(harness.Context(f.t), tenure.At(sequence))
		},
		"with operations": func(f *writerFixture, sequence int64) error {
			return f.claims[0].Checkpoint(harness.Context(f.t), tenure.At(sequence), clientv3.OpPut("/op", ""))
		},
		"of a tool": func(f *writerFixture, sequence int64) error {
			return f.store.SetCheckpoint(harness.Context(f.t), atOf(f.group, "1", sequence))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sent := network.NewTxnCounter()
			f := startWriter(t, endpoints, 1, sent.OnClient)
			sent.Reset()

			const writes = 20
			for sequence := range int64(writes) {
				require.NoError(t, write(f, sequence))
			}

			// The requests did not overlap, and have left nothing running.
			requests, _, peak := sent.Reset()
			require.Equal(t, 1, peak)
			requireAtRest(t, f.store)

			if sent.HasRepeated() {
				t.Skip("a response was so slow that the store resent its request, so the count shows nothing")
			}
			require.Equal(t, writes, requests)
		})
	}
}

// Of the checkpoints that queue behind a slow one, the store sends only the newest. One with operations is an
// exception: it supersedes no other, and is not superseded.
func TestCheckpoint_CoalescesQueuedWrites(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	claim := claimAll(t, d.Store, d.group, "owner", []string{"0"})[0]
	d.server.Reset()
	earlier := len(d.server.IDs())

	// The network holds checkpoint 0. Checkpoints 1 to 59 queue behind it in order, and 30 has an operation.
	d.cut()
	ops := map[int][]clientv3.Op{30: {clientv3.OpPut("/op", "")}}
	var calls errgroup.Group
	for i := range 60 {
		calls.Go(func() error { return claim.Checkpoint(harness.Context(t), tenure.At(int64(i)), ops[i]...) })
		claim.awaitSent(t, i)
	}

	// The network recovers, and all calls succeed.
	d.route.Deliver()
	require.NoError(t, calls.Wait())

	// etcd has received only four of the checkpoints, and the last call has won.
	_, puts, _ := d.server.Reset()
	require.Equal(t, 4, len(d.server.IDs())-earlier, "checkpoints 0, 29, 30 and 59")
	require.Equal(t, 5, puts, "one for each checkpoint, and the operation")
	numbers, _ := sequences(t, d.direct, d.Store, d.group)
	require.Equal(t, map[string]int64{"0": 59}, numbers)
	requireAtRest(t, d.Store)
}

// Concurrent callers share requests, of which at most writesInFlight are in flight.
func TestCheckpoint_BatchesConcurrentWriters(t *testing.T) {
	t.Parallel()
	const partitions, rounds, tries = 200, 10, 5

	var requests, peak int
	for range tries {
		sent := network.NewTxnCounter()
		f := startWriter(t, etcdtest.Start(t).Endpoints(), partitions, sent.OnClient)
		sent.Reset()

		// Each partition has its own caller, which writes one checkpoint after another.
		var callers errgroup.Group
		for _, claim := range f.claims {
			callers.Go(func() error { return f.checkpointInSequence(claim, rounds) })
		}
		require.NoError(t, callers.Wait())

		// On average, a request has carried more than four of them.
		requests, _, peak = sent.Reset()
		fmt.Printf("%s: %d writes in %d requests, %d at a time\n", t.Name(), partitions*rounds, requests, peak)
		require.Less(t, requests, partitions*rounds/4)
		requireAtRest(t, f.store)

		// On a busy machine, a request may time out and be resent in parts, which raises the peak. Then try again.
		if !sent.HasRepeated() {
			break
		}
	}

	require.LessOrEqual(t, peak, writesInFlight)
}

// If one response unblocks several writes that cannot share a request, each takes a free slot. Otherwise the sender
// that got the response would send them one after another.
func TestCheckpoint_UsesFreeRequestSlots(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 2+writesInFlight, sent.OnClient)
	pair := f.claims[:2]
	others := f.claims[2:]

	onePut, severalPuts := gateRequests(t, sent)
	var calls errgroup.Group
	startCheckpoint := func(claim *Claim, ops ...clientv3.Op) {
		calls.Go(func() error { return claim.Checkpoint(harness.Context(t), tenure.At(1), ops...) })
	}

	// The other partitions occupy all slots, so the checkpoints of the pair wait.
	for i, claim := range others {
		startCheckpoint(claim)
		awaitPipeline(t, f.store, func(p *pipeline) bool { return p.inFlight == i+1 && len(p.ready) == 0 })
	}
	for i, claim := range pair {
		startCheckpoint(claim)
		awaitPipeline(t, f.store, func(p *pipeline) bool { return len(p.ready) == i+1 })
	}

	// One slot becomes free, and the pair shares its request.
	onePut.admitOne()
	awaitPipeline(t, f.store, func(p *pipeline) bool { return len(p.ready) == 0 })

	// Behind that request, each of the pair queues a checkpoint with an operation, which needs a request of its own.
	for _, claim := range pair {
		startCheckpoint(claim, clientv3.OpPut("/op", ""))
		claim.awaitSent(t, 1)
	}

	// The other partitions finish, which leaves only the pair's request in flight.
	onePut.open()
	awaitPipeline(t, f.store, func(p *pipeline) bool { return p.inFlight == 1 })

	// Its response unblocks both queued checkpoints, and they are sent concurrently.
	severalPuts.admitOne()
	awaitPipeline(t, f.store, func(p *pipeline) bool { return p.inFlight == 2 })

	severalPuts.open()
	require.NoError(t, calls.Wait())
	requireAtRest(t, f.store)
}

// checkpointInSequence writes checkpoints 0 to n-1 of a claim, each after the previous one is acknowledged.
func (f *writerFixture) checkpointInSequence(claim *Claim, n int64) error {
	for sequence := range n {
		if err := claim.Checkpoint(harness.Context(f.t), tenure.At(sequence)); err != nil {
			return err
		}
	}

	return nil
}

// slotGate holds requests, which keep their slots in the pipeline meanwhile.
type slotGate struct {
	admitted chan struct{}
	open     func() // admits all requests from now on
}

// gateRequests holds a client's transactions at one of two gates, depending on how many keys they put.
func gateRequests(t *testing.T, sent *network.TxnCounter) (onePut, severalPuts slotGate) {
	t.Helper()
	onePut = newSlotGate(t)
	severalPuts = newSlotGate(t)

	sent.SetHooks(func(request *pb.TxnRequest) {
		if len(request.GetSuccess()) > 1 {
			<-severalPuts.admitted
		} else {
			<-onePut.admitted
		}
	}, nil)

	return onePut, severalPuts
}

func newSlotGate(t *testing.T) slotGate {
	t.Helper()
	admitted := make(chan struct{})
	gate := slotGate{admitted: admitted, open: sync.OnceFunc(func() { close(admitted) })}
	t.Cleanup(gate.open)

	return gate
}

// admitOne waits for a request, and lets it pass.
func (g slotGate) admitOne() { g.admitted <- struct{}{} }
