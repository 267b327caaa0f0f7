package etcdstore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
)

// If a release does not reach etcd, the store keeps trying after its caller has returned. The lease is renewed for as
// long as the process lives, so the records would never expire.
func TestRelease_RetriedInBackground(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	won := d.own(t, harness.Partitions(20)...)
	require.Len(t, d.sent.IDs(), len(won))

	// The network holds the release, and its caller gives up.
	d.cut()
	d.sent.Reset()
	release := beginCall(t, func(ctx context.Context) error { return d.Release(ctx, won...) })
	d.sent.AwaitRequest(t)
	err := release.giveUp()
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.Empty(t, kept(d.Store, d.group), "the partitions count as released")

	// That request never arrives. The store reconnects, and an audit deletes the records.
	d.breakConnection()
	awaitOwnerships(t, d.near, d.group, 0)
	requireKept(t, d.Store, d.group)
}

// A partition is released even if the context is canceled before the last checkpoint can be sent.
func TestRelease_OutlivesContext(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		claim := t.own(s, "ann")

		// The network holds checkpoint 1.
		s.link.Cut(etcdsim.ToServer)
		require.ErrorIs(t, claim.Checkpoint(t.within(time.Millisecond), tenure.At(1)), tenure.ErrOutcomeUnknown)

		// The last checkpoint queues behind it, and is never sent.
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		err := claim.Release(canceled, tenure.At(2))
		require.ErrorIs(t, err, context.Canceled)
		require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
		require.Empty(t, kept(s.Store, t.group), "the partition counts as released")

		// The network recovers. Checkpoint 1 is written, and the record is deleted.
		s.link.Heal()
		pass(5 * time.Second)
		require.Nil(t, t.etcd.Value(claim.key))
		t.requirePosition(1)
	})
}

// A restart recreates a missing record, including one that a release has just deleted. That must not bring the
// partition back.
func TestRelease_NotUndoneByRestartRequest(t *testing.T) {
	t.Parallel()
	group := harness.Group(t)
	s, sent := startStallableStore(t)
	won := claimAll(t, s, group, "owner", []string{"0", "1"})

	// A restart of both partitions is about to be sent, and the release of 0 gets to etcd first.
	request := stallNextRequest(t, sent)
	restart := beginClaimOn(t, s, group, []string{"0", "1"}, &ClaimOptions{Restart: true})
	request.await()
	require.NoError(t, s.Release(harness.Context(t), won[0]))
	request.resume()

	// The restart omits the released partition, and deletes the record that it has put.
	require.NoError(t, restart.wait())
	require.Equal(t, []string{"1"}, idsOf(restart.won))
	awaitOwnerships(t, s, group, 1)
	requireKept(t, s, group, "1")
}

// A release cannot delete a record that a restart has replaced without the store knowing yet. The partition must still
// end up unowned.
func TestRelease_NotUndoneByRestartResponse(t *testing.T) {
	t.Parallel()
	group := harness.Group(t)
	s, sent := startStallableStore(t)
	won := claimAll(t, s, group, "owner", []string{"0", "1"})

	// etcd applies a restart of both partitions. Before the store sees the response, the owner releases 0.
	response := stallNextResponse(t, sent)
	restart := beginClaimOn(t, s, group, []string{"0", "1"}, &ClaimOptions{Restart: true})
	response.await()
	require.NoError(t, s.Release(harness.Context(t), won[0]))
	response.resume()

	// The restart omits the released partition, and deletes the record that it has put.
	require.NoError(t, restart.wait())
	require.Equal(t, []string{"1"}, idsOf(restart.won))
	awaitOwnerships(t, s, group, 1)
	requireKept(t, s, group, "1")
}

// The store keeps nothing about a released partition. Partitions such as files come and go for as long as a process
// lives, so its memory would grow without bound.
func TestRelease_FreesPartitionState(t *testing.T) {
	t.Parallel()
	group := harness.Group(t)
	s := startWithKeeper(t, etcdtest.NewClient(t, etcdtest.Shared()))
	won := claimAll(t, s, group, "owner", harness.Partitions(10))

	// Half of the partitions are released with their checkpoint, and the others after it.
	for _, claim := range won[:5] {
		require.NoError(t, claim.ReleaseWithCheckpoint(harness.Context(t), at(1)))
	}
	for _, claim := range won[5:] {
		require.NoError(t, claim.WriteCheckpoint(harness.Context(t), at(1)))
	}
	require.NoError(t, s.Release(harness.Context(t), won...))

	// No queue and no entry remains.
	requireAtRest(t, s)
	s.mu.Lock()
	entries := len(s.entries)
	s.mu.Unlock()
	require.Zero(t, entries)

	// Without that state, the old claims are still rejected, and a new one still finds the checkpoint.
	requireLost(t, won...)
	requireClaimStartsAt(t, claimAll(t, s, group, "owner", []string{"0"})[0], 1)
}

// startStallableStore starts a store on the shared etcd, and returns the counter that sees its transactions.
func startStallableStore(t *testing.T) (*Store, *network.TxnCounter) {
	t.Helper()
	sent := network.NewTxnCounter()

	return startWithKeeper(t, etcdtest.NewClient(t, etcdtest.Shared(), sent.OnClient)), sent
}
