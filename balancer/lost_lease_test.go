package balancer

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
)

// After a lost lease, a member's partitions have no ownership records until it has claimed them again. These tests are
// about that gap. Package testkit/recovery has those of large fleets.

// startAndEnterGap starts member a, waits until it has a share, and replaces its lease in a restart of etcd. Its claims
// then wait until the test closes the gap.
func (f *fleet) startAndEnterGap(share int, change ...func(*Options)) (before *groups.Snapshot, closeGap func()) {
	f.t.Helper()

	var isHeld atomic.Bool
	closed := make(chan struct{})
	client := f.connect(beforeEachRequest(func(request any) error {
		if txn, isTxn := request.(*pb.TxnRequest); isTxn && isHeld.Load() && puts(txn, "/ownership/") {
			<-closed
		}

		return nil
	}))

	f.makeWith(client, "a", Fixed(f.ids...), idleHandler, change...).run()
	closeGap = sync.OnceFunc(func() { close(closed) })
	f.t.Cleanup(closeGap)

	f.awaitOwned("a", share)
	<-time.After(time.Second)
	before = f.mirror.Snapshot()

	isHeld.Store(true)
	f.restartEtcd()
	require.Contains(f.t, f.awaitOwned("a", 0).Members, "a")

	return before, closeGap
}

// restartEtcd stops etcd until no member trusts its lease. The leases survive that.
func (f *fleet) restartEtcd() {
	f.simulated.Stop()
	<-time.After(f.ttl)
	f.simulated.Start()
}

func TestLostLease_CostsOneClaimPerPartition(t *testing.T) {
	simulate(t, 8, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		f.start("a", idleHandler)
		f.start("b", idleHandler)
		before := f.awaitBalanced(2)

		f.restartEtcd()
		<-time.After(time.Minute)

		f.awaitClaimedAgain(slices.Collect(maps.Values(before.Ownerships.Map()))...)
		require.Equal(t, 8, f.claims(before.Revision))
	})
}

func TestLostLease_ProcessorClaimsInGap(t *testing.T) {
	simulate(t, 6, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		_, closeGap := f.startAndEnterGap(6)

		// A Processor finds all partitions unowned, and knows of no other owner.
		processor := f.newSDKProcessor()
		defer processor.stop()
		require.Equal(t, 6, processor.claimRound())

		// The member's claims lose, and it takes its share back.
		closeGap()
		f.awaitShares(map[string]int{"a": 3, "sdk": 3})
		require.Equal(t, 3, processor.claimRound())
	})
}

func TestLostLease_GraceCoversStopInGap(t *testing.T) {
	simulate(t, 6, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		f.start("b", idleHandler)
		before, closeGap := f.startAndEnterGap(3, graceOf(time.Minute))

		// The other member takes nothing, neither during the gap nor after a has left.
		<-time.After(f.ttl)
		a := f.members[1]
		a.end()
		closeGap()
		require.NoError(t, a.awaitRunResult())

		<-time.After(2 * f.ttl)
		require.Equal(t, map[string]int{"b": 3}, owners(f.mirror.Snapshot()))

		// The successor gets the same partitions.
		f.start("a", idleHandler, graceOf(time.Minute))
		f.awaitClaimedAgain(slices.Collect(maps.Values(before.Ownerships.Map()))...)
	})
}

func TestLostLease_DirectoryWaitsOutGap(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		d := f.openDirectory(f.connect())
		before, closeGap := f.startAndEnterGap(1, withAddress)
		d.awaitUnowned("0")

		// A request is sent only once the member owns the partition again.
		time.AfterFunc(time.Second, closeGap)

		var sentTo []Owner
		require.NoError(t, d.doWithin(2*time.Second, "0", func(_ context.Context, owner Owner) error {
			sentTo = append(sentTo, owner)
			return nil
		}))

		require.Len(t, sentTo, 1)
		require.Equal(t, "a:80", sentTo[0].Address)
		require.Greater(t, sentTo[0].FencingToken, before.Revision)
	})
}

// Otherwise all members would run for planner at the moment that an outage ends.
func TestLostLease_MemberIsNoCandidateWithoutNewOne(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		m, link := f.startOnOwnLink(idleHandler, withoutLog)
		f.awaitOwned("a", 1)

		link.Refuse()
		<-time.After(time.Minute)

		// etcd is reachable again, but the member has no lease yet.
		m.keeper.SetLivenessCheck(func() bool { return false })
		link.Heal()
		<-time.After(time.Minute)

		f.deleteKey("planner", "current")
		<-time.After(time.Minute)
		require.Empty(t, f.mirror.Snapshot().Planner.OwnerID)

		m.keeper.SetLivenessCheck(nil)
		f.plannerOf("")
	})
}

// The store audits its lease often after a claim was resent, which on a slow etcd applies to the whole fleet.
func TestAudit_OfMemberRereadsPartitionsOnlyEachMinute(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second

		// The response to the first claim is late.
		var link *etcdsim.Link
		delayResponse := sync.OnceFunc(func() {
			link.Cut(etcdsim.ToClient)
			time.AfterFunc(time.Second, link.Heal)
		})

		var lists, rereads atomic.Int64
		client, link := f.simulated.Client(beforeEachRequest(func(request any) error {
			switch r := request.(type) {
			case *pb.LeaseTimeToLiveRequest:
				lists.Add(1)
			case *pb.TxnRequest:
				if puts(r, "/ownership/") {
					delayResponse()
				} else if strings.Contains(r.String(), "/ownership/0") {
					rereads.Add(1)
				}
			}

			return nil
		}))

		f.makeWith(client, "a", Fixed(f.ids...), idleHandler).run()
		<-time.After(90 * time.Second)

		require.Greater(t, lists.Load(), int64(20))
		require.EqualValues(t, 1, rereads.Load())
	})
}
