package etcdstore

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/defaults"
)

// An outage cannot make Close hang, even without a deadline. After a TTL, the lease expires without its help.
func TestClose_ReturnsWithinTTLAfterCheckpointTimedOut(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		s := t.start()
		claim := t.own(s, "ann")

		// The checkpoint times out, and the store keeps sending it.
		disconnect(s.link)
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// Waiting for the checkpoint and revoking the lease share one TTL.
		began := time.Now()
		err := s.Close(context.Background())
		require.LessOrEqual(t, time.Since(began), s.session.Keeper.TTL())
		require.ErrorIs(t, err, tenure.ErrUnreachable)
	})
}

// Close spends at most half of its time on checkpoints, because revoking the lease is more important.
func TestClose_RevokesLeaseAlthoughCheckpointIsStuck(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		claim := t.own(s, "ann")

		// etcd is unreachable for most of a TTL, which is longer than Close waits for the checkpoint.
		s.link.Refuse()
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)
		defer time.AfterFunc(s.session.Keeper.TTL()*6/10, s.link.Heal).Stop()

		// The rest of the time is enough to release the partition.
		require.NoError(t, s.Close(context.Background()))
		require.Nil(t, t.etcd.Value(claim.key))
	})
}

// A tool whose call has timed out has nothing left to wait for, and exits immediately.
func TestClose_WithoutKeeperIgnoresCheckpointThatTimedOut(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		s := t.startWithoutKeeper()

		// Unlike a claim's checkpoint, this one is not sent again after its caller has returned.
		disconnect(s.link)
		require.ErrorIs(t, s.SetCheckpoint(t.within(time.Second), atOf(t.group, "0", 1)), context.DeadlineExceeded)

		began := time.Now()
		require.NoError(t, s.Close(context.Background()))
		require.Zero(t, time.Since(began))
	})
}

// A store without a keeper has no TTL that would limit its wait for checkpoints, so the default TTL does.
func TestClose_WithoutKeeperEndsCheckpointWithoutDeadline(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		s := t.startWithoutKeeper()

		// Another goroutine waits for etcd, for as long as it takes.
		disconnect(s.link)
		written := make(chan error, 1)
		go func() { written <- s.SetCheckpoint(t.Context(), atOf(t.group, "0", 1)) }()
		synctest.Wait()

		// Close waits for half of that TTL, and then ends the call.
		began := time.Now()
		require.NoError(t, s.Close(context.Background()))
		require.Equal(t, defaults.MinLeaseTTL/2, time.Since(began))
		require.ErrorIs(t, <-written, tenure.ErrClosed)
	})
}

// Two stores that share a pipeline close within one TTL together: they do not both wait for the same checkpoint.
func TestClose_ReturnsWithinTTLWithSharedPipeline(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		first := t.startWithoutKeeper()
		second, claim := t.ownOnSharedPipeline(first)
		ttl := second.session.Keeper.TTL()

		// The checkpoint times out, and stays in the first store's pipeline.
		disconnect(first.link)
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// The second store cannot revoke its lease. The first has none.
		began := time.Now()
		require.Error(t, second.Close(context.Background()))
		require.NoError(t, first.Close(context.Background()))
		require.LessOrEqual(t, time.Since(began), ttl)
	})
}

// A shared pipeline stays open, and keeps sending the checkpoints of a store that closes. That store must not wait for
// their outcome beyond its deadline.
func TestClose_ReturnsInTimeWithSharedPipeline(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		first := t.start()
		second, claim := t.ownOnSharedPipeline(first)

		// A checkpoint times out in an outage. That ends after a minute, so that a Close that hangs fails the test.
		first.link.Refuse()
		defer first.link.Heal()
		defer time.AfterFunc(time.Minute, first.link.Heal).Stop()
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// Close reports in time that it could not revoke the lease.
		began := time.Now()
		require.Error(t, second.Close(t.within(5*time.Second)))
		require.LessOrEqual(t, time.Since(began), 5*time.Second)
	})
}

// An etcd that is out of space accepts no checkpoint, but it revokes leases. So a checkpoint that is stuck in a shared
// pipeline does not keep Close from succeeding.
func TestClose_RevokesLeaseWithoutSpaceWithSharedPipeline(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		second, claim := t.ownOnSharedPipeline(t.start())

		// A checkpoint times out for lack of space. That ends after a minute, so that a Close that hangs fails the test.
		t.etcd.SetNoSpace(true)
		freeSpace := func() { t.etcd.SetNoSpace(false) }
		defer freeSpace()
		defer time.AfterFunc(time.Minute, freeSpace).Stop()
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// Close revokes the lease in time.
		began := time.Now()
		require.NoError(t, second.Close(t.within(5*time.Second)))
		require.LessOrEqual(t, time.Since(began), 5*time.Second)
	})
}

// A store that has nothing to wait for closes without an error, whatever its context.
func TestClose_IdleStoreIgnoresCanceledContext(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	// A select between being idle and being canceled would fail only half of the time.
	for range 20 {
		s, err := NewWithKeeper(client, nil, nil)
		require.NoError(t, err)
		require.NoError(t, s.Close(canceled))
	}
}

// A program may close its etcd client before the store. Calls in flight then fail instead of retrying forever.
func TestClose_AfterClientIsClosed(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	s := startStore(t, client, harness.StartKeeper(t, cluster.Client(t), 10*time.Second))

	// Many handlers write checkpoints without a deadline, until one fails.
	var handlers sync.WaitGroup
	for _, claim := range claimAll(t, s, harness.Group(t), "owner", harness.Partitions(30)) {
		handlers.Go(func() {
			sequence := int64(0)
			for claim.Checkpoint(context.Background(), tenure.At(sequence)) == nil {
				sequence++
			}
		})
	}
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight > 0 })

	// The client is closed. All handlers return, and Close does not hang.
	require.NoError(t, client.Close())
	handlers.Wait()
	require.NoError(t, s.Close(harness.Context(t)))
}

// A program may give its etcd client the context that SIGTERM cancels. The client keeps working afterwards, and so must
// the store, because the last checkpoints are still to be written.
func TestStore_OutlivesClientContext(t *testing.T) {
	t.Parallel()
	ctx, sigterm := context.WithCancel(context.Background())
	f := startWriter(t, etcdtest.Start(t).Endpoints(), 1, func(cfg *clientv3.Config) { cfg.Context = ctx })

	sigterm()
	require.NoError(t, f.claims[0].ReleaseWithCheckpoint(harness.Context(t), at(1)))
}

// forEachOutage runs a test for each way in which etcd becomes unreachable. The test begins the outage with disconnect.
func forEachOutage(t *testing.T, test func(t *simulation, disconnect func(*etcdsim.Link))) {
	t.Helper()
	for name, outage := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) { test(t, func(link *etcdsim.Link) { outage(t, link) }) })
		})
	}
}

// startWithoutKeeper returns a store for tools, with its own network.
func (t *simulation) startWithoutKeeper() simulatedStore {
	client, link := t.etcd.Client()
	return simulatedStore{Store: startStore(t.T, client, nil, &Options{Logger: zap.NewNop()}), link: link}
}

// ownOnSharedPipeline claims partition 0 through a new store, which has its own lease but uses the pipeline and the
// network of first. The test must close it.
func (t *simulation) ownOnSharedPipeline(first simulatedStore) (*Store, *Claim) {
	t.Helper()
	second, err := first.withKeeper(t.keeper(first.session.Client))
	require.NoError(t, err)

	return second, claimAll(t.T, second, t.group, "ann", []string{"0"})[0]
}
