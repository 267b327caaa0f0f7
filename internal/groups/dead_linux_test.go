package groups

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

// aDeadMember puts the records of a process that has just died, on a lease that lasts longer than the test. The process
// had replaced another one, whose lease it has not revoked.
func aDeadMember(
	t *testing.T, client *clientv3.Client, s *stores, group tenure.Group,
) (key string, id clientv3.LeaseID) {
	t.Helper()
	lock, err := identity.AcquireLock()
	require.NoError(t, err)
	require.NoError(t, lock.File().Close())
	var leases [2]clientv3.LeaseID
	for i := range leases {
		granted, err := client.Grant(harness.Context(t), 600)
		require.NoError(t, err)
		leases[i] = granted.ID
		ownership := s.Store.Session.Keys.Key(group, record.KindOwnership, strconv.Itoa(i))
		_, err = client.Put(harness.Context(t), ownership, `{"owner_id":"a"}`, clientv3.WithLease(granted.ID))
		require.NoError(t, err)
	}
	dead := memberNamed("a", "dead")
	dead.Lock, dead.Replaced = lock.Name(), strconv.FormatInt(int64(leases[0]), 16)
	key = s.Store.Session.Keys.Key(group, record.KindMember, "a")
	_, err = client.Put(harness.Context(t), key, string(record.Encode(dead)), clientv3.WithLease(leases[1]))
	require.NoError(t, err)
	return key, leases[1]
}

func requireRevoked(t *testing.T, client *clientv3.Client, id clientv3.LeaseID) {
	t.Helper()
	left, err := client.TimeToLive(harness.Context(t), id)
	require.NoError(t, err)
	require.Equal(t, int64(-1), left.TTL)
}

// The member's record is never missing, so the planner keeps the assignment.
func TestJoin_ReplacesDeadProcess(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	key, old := aDeadMember(t, client, s, group)
	before := recordAt(t, client, key)
	join(t, s, group, memberNamed("a", "next"))
	after := recordAt(t, client, key)
	require.Equal(t, int64(leaseOf(t, s)), after.Lease)
	require.Equal(t, before.CreateRevision, after.CreateRevision)
	requireRevoked(t, client, old)
	claimAll(t, s, []tenure.Ownership{
		{Group: group, PartitionID: "0", OwnerID: "a"}, {Group: group, PartitionID: "1", OwnerID: "a"},
	})
}

// A joining process revokes the planner's lease only if the planner is its own dead predecessor.
func TestJoin_OnlySuccessorReplacesDeadPlanner(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	for name, test := range map[string]struct {
		owner         string
		dead, revoked bool
	}{
		"the predecessor":                  {owner: "a", dead: true, revoked: true},
		"another dead member":              {owner: "b", dead: true},
		"a live process with the owner id": {owner: "a"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, group := startMember(t, client, 10*time.Second), harness.Group(t)
			lock, err := identity.AcquireLock()
			require.NoError(t, err)
			defer lock.Release()
			if test.dead {
				require.NoError(t, lock.File().Close())
			}
			granted, err := client.Grant(harness.Context(t), 600)
			require.NoError(t, err)
			key := s.Store.Session.Keys.Key(group, record.KindPlanner, plannerName)
			planner := record.Encode(PlannerRecord{OwnerID: test.owner, Lock: lock.Name()})
			_, err = client.Put(harness.Context(t), key, string(planner), clientv3.WithLease(granted.ID))
			require.NoError(t, err)
			aDeadMember(t, client, s, group)

			join(t, s, group, memberNamed("a", "next"))
			found, err := client.Get(harness.Context(t), key)
			require.NoError(t, err)
			require.Equal(t, test.revoked, found.Count == 0)
		})
	}
}

func TestJoin_OneConcurrentSuccessorWins(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	lock, err := identity.AcquireLock()
	require.NoError(t, err)
	defer lock.Release()
	stores := []*stores{startMember(t, client, 10*time.Second), startMember(t, client, 10*time.Second)}
	key, old := aDeadMember(t, client, stores[0], group)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	errs := make([]error, len(stores))
	var joining sync.WaitGroup
	for i, s := range stores {
		joining.Go(func() {
			next := memberNamed("a", strconv.Itoa(i))
			next.Lock = lock.Name()
			if _, errs[i] = s.Join(ctx, group, Stream, next); errs[i] == nil {
				cancel() // The other one would wait until it has seen a renewal.
			}
		})
	}
	joining.Wait()
	winner := 0
	if errs[0] != nil {
		winner = 1
	}
	require.NoError(t, errs[winner])
	require.Error(t, errs[1-winner])
	require.Equal(t, int64(leaseOf(t, stores[winner])), recordAt(t, client, key).Lease)
	requireRevoked(t, client, old)
}
