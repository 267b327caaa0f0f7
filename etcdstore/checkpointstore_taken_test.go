package etcdstore_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// loseTo lets another processor steal the partition. Only a listing shows that to p, which is then disconnected until
// its lease has expired.
func (p *processor) loseTo(thief *processor) {
	p.t.Helper()

	owned := p.claim()
	p.listCheckpoints()
	passFirstAudit()

	thief.steal(owned)
	require.Equal(p.t, thief.name, p.listOwnership()[0].OwnerID)

	p.link.Refuse()
	pass(15 * time.Second)
}

func TestListOwnership_TakenPartitionIsLoggedAsLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		b := f.start("b")

		core, logged := observer.New(zap.WarnLevel)
		f.log = zap.New(core)
		a := f.start("a")
		a.loseTo(b)

		// A gets a new lease, and gives the partition up.
		a.link.Heal()
		pass(time.Minute)

		require.Equal(t, 1, logged.FilterMessage("partition lost").Len())
	})
}

func TestListOwnership_TakenPartitionIsNotClaimedByLastCheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		b := f.start("b")
		a.loseTo(b)

		// A's reader closes with a last checkpoint, which waits out the outage. B leaves in the meantime.
		written := inBackground(func() error { return a.tryCheckpoint(10) })
		require.NoError(t, b.Close(t.Context()))
		a.link.Heal()

		// B has written none, so the checkpoint is stored. But A has no reader, so it must not own the partition.
		require.NoError(t, <-written)
		require.Empty(t, a.listOwnership())
	})
}
