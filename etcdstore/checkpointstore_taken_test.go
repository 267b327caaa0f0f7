package etcdstore_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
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

		lost := logged.FilterMessage("partition lost").All()
		require.Len(t, lost, 1)
		require.Equal(t, "taken by b", lost[0].ContextMap()["reason"])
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

func TestClaimOwnership_UnansweredClaimOfTakenPartitionIsReleased(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		a := f.start("a")
		b := f.start("b")
		owned := a.claim()
		passFirstAudit()

		// A sees that B has taken the partition, and claims it back. etcd applies that, but the call times out.
		b.steal(owned)
		wanted := a.listOwnership()
		wanted[0].OwnerID = a.name

		a.link.Cut(etcdsim.ToClient)
		_, err := a.ClaimOwnership(within(t, time.Second), wanted)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

		// That was no renewal, and A has no reader. So its store releases the partition.
		a.link.Heal()
		pass(10 * time.Second)

		require.Empty(t, b.listOwnership())
	})
}
