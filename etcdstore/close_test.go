package etcdstore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/defaults"
)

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

func TestClose_ReturnsWithinTTLAfterCheckpointTimedOut(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		s := t.start()
		o := t.own(s, "ann")

		// The checkpoint times out, and the store keeps sending it.
		disconnect(s.link)
		require.ErrorIs(t, o.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// Waiting for the checkpoint and revoking the lease share one TTL.
		began := time.Now()
		err := s.Close(context.Background())
		require.LessOrEqual(t, time.Since(began), s.session.Keeper.TTL())
		require.ErrorIs(t, err, tenure.ErrUnreachable)
	})
}

func TestClose_RevokesLeaseAlthoughCheckpointIsStuck(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		o := t.own(s, "ann")

		// etcd is unreachable for most of a TTL, which is longer than Close waits for the checkpoint.
		s.link.Refuse()
		require.ErrorIs(t, o.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)
		defer time.AfterFunc(s.session.Keeper.TTL()*6/10, s.link.Heal).Stop()

		// The rest of the time is enough to release the partition.
		require.NoError(t, s.Close(context.Background()))
		require.Nil(t, t.etcd.Value(o.key))
	})
}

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

func TestClose_WithoutKeeperEndsCheckpointWithoutDeadline(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		s := t.startWithoutKeeper()

		// Another goroutine waits for etcd, for as long as it takes.
		disconnect(s.link)
		written := make(chan error, 1)
		go func() { written <- s.SetCheckpoint(t.Context(), atOf(t.group, "0", 1)) }()
		synctest.Wait()

		began := time.Now()
		require.NoError(t, s.Close(context.Background()))
		require.Equal(t, defaults.MinLeaseTTL/2, time.Since(began))
		require.ErrorIs(t, <-written, tenure.ErrClosed)
	})
}

func TestClose_ReturnsWithinTTLWithSharedPipeline(t *testing.T) {
	t.Parallel()
	forEachOutage(t, func(t *simulation, disconnect func(*etcdsim.Link)) {
		first := t.startWithoutKeeper()
		keeper := t.keeper(first.session.Client)
		s, err := first.withKeeper(keeper)
		require.NoError(t, err)
		o := claimAll(t.T, s, t.group, "ann", []string{"0"})[0]

		// The checkpoint times out, and stays in the first store's pipeline.
		disconnect(first.link)
		require.ErrorIs(t, o.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)

		began := time.Now()
		require.Error(t, s.Close(context.Background()))
		require.NoError(t, first.Close(context.Background()))
		require.LessOrEqual(t, time.Since(began), keeper.TTL())
	})
}

// etcd is out of space for longer than the TTL. The lease stays healthy, so a release has no reason to give up.
func TestRelease_WaitsForSpaceBeyondTTL(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		o := t.own(t.start(), "ann")

		// The last checkpoint is queued behind one that has timed out.
		t.etcd.SetNoSpace(true)
		defer time.AfterFunc(15*time.Second, func() { t.etcd.SetNoSpace(false) }).Stop()
		require.Error(t, o.Checkpoint(t.within(time.Second), tenure.At(2)))

		require.NoError(t, o.Release(t.within(time.Minute), tenure.At(100)))
		t.requirePosition(100)
	})
}
