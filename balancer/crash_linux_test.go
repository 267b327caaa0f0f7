package balancer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

// Only a successor with the same owner ID revokes the leases of a dead process (G2). Any other member waits until they
// expire, even if it could prove the death.
func TestMember_WaitsForLeaseOfDeadMember(t *testing.T) {
	run(t, 8, func(t *testing.T, f *fleet) {
		const deadTTL = 3 * time.Second

		// A process on this machine dies. The kernel closes its lock file, which is the proof of its death.
		lock, err := identity.AcquireLock()
		require.NoError(t, err)
		defer lock.Release()
		require.NoError(t, lock.File().Close())

		// It was a member and the planner. Both records are still there, each on its own lease.
		died := time.Now()
		member := groups.MemberRecord{
			OwnerID: "dead", Instance: "1", StartedAt: died.Add(-time.Hour), Host: identity.Host(), Lock: lock.Name(),
		}
		planner := groups.PlannerRecord{OwnerID: "dead", Lock: lock.Name()}
		f.putForDeadProcess("member", "dead", string(record.Encode(member)), deadTTL)
		f.putForDeadProcess("planner", "current", string(record.Encode(planner)), deadTTL)

		// A member with another owner ID joins. Neither record may disappear before its lease expires.
		f.start("a", idleHandler)
		f.await("a record of the dead member is gone", func(s *groups.Snapshot) bool {
			_, isMember := s.Members["dead"]
			return len(s.Members) > 0 && (!isMember || s.Planner.OwnerID == "a")
		})
		require.GreaterOrEqual(t, time.Since(died), deadTTL)

		// After that, the new member gets all partitions.
		f.awaitOwned("a", 8)
	})
}

// A restarted process revokes its dead predecessor's holdover too. Otherwise it would wait for that to expire.
func TestHoldover_OfDeadMemberIsRevoked(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		// The kernel closes the lock file of a process that dies.
		lock, err := identity.AcquireLock()
		require.NoError(t, err)
		defer lock.Release()
		require.NoError(t, lock.File().Close())

		dead := groups.MemberRecord{OwnerID: "a", Instance: "1", StartedAt: time.Now(), Lock: lock.Name()}
		first := f.putHoldover("a")
		f.put("member", "a", string(record.Encode(dead)), clientv3.WithLease(first))

		f.awaitHandlerOf("a")
	})
}
