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

// A process that joins with the owner ID of a dead one does not wait for its lease to expire (G6).
func TestJoin_ReplacesDeadProcess(t *testing.T) {
	t.Parallel()

	f := newCrashedMember(t, etcdtest.Start(t).Client(t))
	before := recordAt(t, f.client, f.memberKey)

	// The successor moves the record to its own lease. The record is never missing, so the planner keeps the assignment.
	join(t, f.successor, f.group, memberNamed("a", "next"))
	after := recordAt(t, f.client, f.memberKey)
	require.Equal(t, int64(leaseOf(t, f.successor)), after.Lease)
	require.Equal(t, before.CreateRevision, after.CreateRevision)

	// It revokes the leases of both dead processes, so it can claim their partitions.
	f.requireRevoked(f.lease)
	f.requireRevoked(f.earlierLease)
	claimAll(t, f.successor, []tenure.Ownership{
		{Group: f.group, PartitionID: "0", OwnerID: "a"}, {Group: f.group, PartitionID: "1", OwnerID: "a"},
	})
}

// The planner has a separate lease. A joining process revokes it only if the planner is its own dead predecessor.
func TestJoin_OnlySuccessorReplacesDeadPlanner(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)

	// Otherwise the group would have no planner until that lease has expired.
	t.Run("the predecessor", func(t *testing.T) {
		t.Parallel()

		f := newCrashedMember(t, client)
		planner := f.putPlanner("a", lockOfDeadProcess(t))

		join(t, f.successor, f.group, memberNamed("a", "next"))
		require.Nil(t, recordAt(t, client, planner))
	})

	// If any member could act on a proof of death, a false one could harm any other member.
	t.Run("another dead member", func(t *testing.T) {
		t.Parallel()

		f := newCrashedMember(t, client)
		planner := f.putPlanner("b", lockOfDeadProcess(t))

		join(t, f.successor, f.group, memberNamed("a", "next"))
		require.NotNil(t, recordAt(t, client, planner))
	})

	// The owner ID alone proves nothing.
	t.Run("a live process with the owner id", func(t *testing.T) {
		t.Parallel()

		f := newCrashedMember(t, client)
		planner := f.putPlanner("a", lockOfLiveProcess(t))

		join(t, f.successor, f.group, memberNamed("a", "next"))
		require.NotNil(t, recordAt(t, client, planner))
	})
}

// If two successors find the same dead process, only one replaces it. The other must not replace the winner.
func TestJoin_OneConcurrentSuccessorWins(t *testing.T) {
	t.Parallel()

	f := newCrashedMember(t, etcdtest.Start(t).Client(t))
	successors := []*stores{f.successor, startMember(t, f.client, 10*time.Second)}

	// Both join concurrently, and exactly one succeeds.
	errs := f.joinConcurrently(successors)
	winner := 0
	if errs[0] != nil {
		winner = 1
	}
	require.NoError(t, errs[winner])
	require.Error(t, errs[1-winner])

	// The record is the winner's, and the dead process's lease is gone.
	require.Equal(t, int64(leaseOf(t, successors[winner])), recordAt(t, f.client, f.memberKey).Lease)
	f.requireRevoked(f.lease)
}

// crashedMember is a group whose member "a" has just died, and owned partition 1. It had replaced an earlier process,
// which owned partition 0, but had not revoked that one's lease yet. Both leases outlast the test.
type crashedMember struct {
	t         *testing.T
	client    *clientv3.Client
	group     tenure.Group
	successor *stores // It has not joined yet.

	memberKey    string
	lease        clientv3.LeaseID
	earlierLease clientv3.LeaseID
}

func newCrashedMember(t *testing.T, client *clientv3.Client) *crashedMember {
	t.Helper()

	f := &crashedMember{t: t, client: client, group: harness.Group(t), successor: startMember(t, client, 10*time.Second)}
	f.memberKey = f.key(record.KindMember, "a")
	f.earlierLease = f.grant()
	f.lease = f.grant()

	f.put(f.key(record.KindOwnership, "0"), `{"owner_id":"a"}`, f.earlierLease)
	f.put(f.key(record.KindOwnership, "1"), `{"owner_id":"a"}`, f.lease)

	dead := memberNamed("a", "dead")
	dead.Lock = lockOfDeadProcess(t).Name()
	dead.Replaced = strconv.FormatInt(int64(f.earlierLease), 16)
	f.put(f.memberKey, string(record.Encode(dead)), f.lease)

	return f
}

// putPlanner makes a process the planner, on a lease that outlasts the test. It returns the key of that record.
func (f *crashedMember) putPlanner(ownerID string, lock *identity.Lock) string {
	f.t.Helper()

	key := f.key(record.KindPlanner, plannerName)
	f.put(key, string(record.Encode(PlannerRecord{OwnerID: ownerID, Lock: lock.Name()})), f.grant())

	return key
}

// joinConcurrently joins live processes as member "a", and returns the error of each. The first to succeed interrupts
// the others, which would otherwise wait until they have seen it renew its lease.
func (f *crashedMember) joinConcurrently(successors []*stores) []error {
	f.t.Helper()

	ctx, cancel := context.WithCancel(harness.Context(f.t))
	defer cancel()

	errs := make([]error, len(successors))
	var joining sync.WaitGroup
	lock := lockOfLiveProcess(f.t)
	for i, successor := range successors {
		member := memberNamed("a", strconv.Itoa(i))
		member.Lock = lock.Name()

		joining.Go(func() {
			if _, errs[i] = successor.Join(ctx, f.group, Stream, member); errs[i] == nil {
				cancel()
			}
		})
	}
	joining.Wait()

	return errs
}

func (f *crashedMember) requireRevoked(id clientv3.LeaseID) {
	f.t.Helper()

	remaining, err := f.client.TimeToLive(harness.Context(f.t), id)
	require.NoError(f.t, err)
	require.Equal(f.t, int64(-1), remaining.TTL)
}

func (f *crashedMember) key(kind record.Kind, name string) string {
	return f.successor.Store.Session.Keys.Key(f.group, kind, name)
}

func (f *crashedMember) grant() clientv3.LeaseID {
	f.t.Helper()

	granted, err := f.client.Grant(harness.Context(f.t), 600)
	require.NoError(f.t, err)

	return granted.ID
}

func (f *crashedMember) put(key, value string, id clientv3.LeaseID) {
	f.t.Helper()

	_, err := f.client.Put(harness.Context(f.t), key, value, clientv3.WithLease(id))
	require.NoError(f.t, err)
}

// lockOfLiveProcess returns a liveness lock that is held until the test ends.
func lockOfLiveProcess(t *testing.T) *identity.Lock {
	t.Helper()

	lock, err := identity.AcquireLock()
	require.NoError(t, err)
	t.Cleanup(lock.Release)

	return lock
}

// lockOfDeadProcess returns a liveness lock whose file was closed but not deleted, as after a crash.
func lockOfDeadProcess(t *testing.T) *identity.Lock {
	t.Helper()

	lock := lockOfLiveProcess(t)
	require.NoError(t, lock.File().Close())

	return lock
}
