package balancer

import (
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/sdkstore"
	"github.com/tenure-go/tenure/lease"
)

// Members do not compete with a consumer that only uses the store. They share what it leaves them, and warn if that is
// less than their share.
func TestMember_SharesGroupWithOtherConsumers(t *testing.T) {
	runOnSharedEtcd(t, 6, func(_ *testing.T, f *fleet) {
		other := f.newOtherConsumer()
		other.claim("0", "1", "2", "3")

		// A member gets the two unowned partitions, and warns.
		logged, warnings := captureLog(zap.WarnLevel)
		f.start("a", idleHandler, logged)
		f.awaitShares(map[string]int{"other": 4, "a": 2})
		f.pollUntil("the planner warns once", func() bool {
			return warnings.FilterMessageSnippet("own more than their share").Len() == 1
		})

		// A second member gets one of those two.
		f.start("b", idleHandler)
		f.awaitShares(map[string]int{"other": 4, "a": 1, "b": 1})

		// The other consumer stops, and the members share all partitions.
		other.stop()
		f.awaitBalanced(2)
	})
}

// A consumer that is not a member can steal a member's partition. The member reports the loss.
func TestMember_LosesPartitionToOtherConsumer(t *testing.T) {
	runOnSharedEtcd(t, 6, func(t *testing.T, f *fleet) {
		other := f.newOtherConsumer()
		other.claim("0", "1", "2", "3")

		// The planner may notice the theft before the member does. If the handler then returned, the member would report
		// a release, and never learn of the loss.
		var awaitsLoss atomic.Bool
		var events eventLog
		f.start("a", func(ctx context.Context, p *Partition) error {
			<-ctx.Done()
			if awaitsLoss.Load() {
				<-p.Owned().Done()
			}
			return nil
		}, recordIn(&events))
		f.start("b", idleHandler)
		before := f.awaitShares(map[string]int{"other": 4, "a": 1, "b": 1})

		// The other consumer steals the member's only partition.
		awaitsLoss.Store(true)
		other.steal(before.Ownerships.Get(sortedPartitionsOf(before, "a")[0]))
		require.ErrorIs(t, events.await(t, EventLost, 1)[0].Err, tenure.ErrOwnershipLost)
		awaitsLoss.Store(false)
		f.awaitOwned("other", 5)

		// When it stops, the member gets its share again.
		other.stop()
		f.awaitBalanced(2)
	})
}

// An Event Hubs SDK Processor releases no partitions. Members steal their share, as Processors do from each other, and
// leave it the rest.
func TestMember_StealsShareFromProcessor(t *testing.T) {
	run(t, 7, func(t *testing.T, f *fleet) {
		// The Processor owns all partitions.
		processor := f.newSDKProcessor()
		require.Equal(t, 7, processor.claimRound())

		// Members join one by one. The Processor keeps its share each time, rounded up.
		for i, kept := range []int{4, 3, 2} {
			members := i + 1
			f.start(memberName(i), idleHandler)
			f.await(fmt.Sprintf("the Processor owns %d partitions, and %d members the rest", kept, members),
				func(s *groups.Snapshot) bool {
					shares := owners(s)
					return s.Ownerships.Len() == 7 && shares["sdk"] == kept && len(shares) == 1+members
				})
			require.Equal(t, kept, processor.claimRound())
		}

		// The Processor stops, and the members share all partitions.
		processor.stop()
		f.awaitBalanced(3)
	})
}

// awaitShares waits until each owner has the given number of partitions, and there is no other owner.
func (f *fleet) awaitShares(want map[string]int) *groups.Snapshot {
	f.t.Helper()
	return f.await(fmt.Sprint("the owners are ", want), func(s *groups.Snapshot) bool {
		return maps.Equal(owners(s), want)
	})
}

// otherConsumer claims partitions through the store, with the owner ID "other" and without a member record.
type otherConsumer struct {
	t      *testing.T
	group  tenure.Group
	keeper *lease.Keeper
	store  *groupstest.Store
}

func (f *fleet) newOtherConsumer() *otherConsumer {
	f.t.Helper()
	client := f.connect()
	keeper, err := lease.NewKeeper(soon(f.t), client, &lease.Options{TTL: longTTL, Clock: f.clock})
	require.NoError(f.t, err)
	store, err := groupstest.New(client, keeper, nil)
	require.NoError(f.t, err)

	return &otherConsumer{t: f.t, group: f.group, keeper: keeper, store: store}
}

// claim claims unowned partitions.
func (c *otherConsumer) claim(ids ...string) {
	c.t.Helper()
	won, err := c.store.Claim(soon(c.t), c.group, "other", ids, nil)
	require.NoError(c.t, err)
	require.Len(c.t, won, len(ids))
}

func (c *otherConsumer) steal(from tenure.Ownership) {
	c.t.Helper()
	options := &etcdstore.ClaimOptions{Steal: []tenure.Ownership{from}}
	won, err := c.store.Claim(soon(c.t), c.group, "other", []string{from.PartitionID}, options)
	require.NoError(c.t, err)
	require.Len(c.t, won, 1)
}

// stop revokes the consumer's lease.
func (c *otherConsumer) stop() {
	c.t.Helper()
	require.NoError(c.t, c.keeper.Close(soon(c.t)))
}

// sdkProcessor calls the store as a Processor does, with the owner ID "sdk".
type sdkProcessor struct {
	t      *testing.T
	keeper *lease.Keeper
	claim  func(context.Context, []tenure.Ownership) ([]tenure.Ownership, error)
	wanted []tenure.Ownership // at first all partitions, and then those that the latest claim has won
}

func (f *fleet) newSDKProcessor() *sdkProcessor {
	f.t.Helper()
	client := f.connect()
	keeper, err := lease.NewKeeper(soon(f.t), client, &lease.Options{TTL: longTTL, Clock: f.clock})
	require.NoError(f.t, err)
	store, err := etcdstore.NewWithKeeper(client, nil, nil)
	require.NoError(f.t, err)
	sdk, err := store.ForGateway(keeper, sdkstore.Options{})
	require.NoError(f.t, err)

	p := &sdkProcessor{t: f.t, keeper: keeper, claim: sdk.ClaimOwnership}
	for _, id := range f.ids {
		p.wanted = append(p.wanted, tenure.Ownership{Group: f.group, PartitionID: id, OwnerID: "sdk"})
	}

	return p
}

// claimRound claims the Processor's partitions, as it does every ten seconds, and returns how many it owns.
func (p *sdkProcessor) claimRound() int {
	p.t.Helper()
	won, err := p.claim(soon(p.t), p.wanted)
	require.NoError(p.t, err)
	p.wanted = won

	return len(won)
}

// stop revokes the Processor's lease.
func (p *sdkProcessor) stop() {
	p.t.Helper()
	require.NoError(p.t, p.keeper.Close(soon(p.t)))
}
