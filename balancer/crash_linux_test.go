package balancer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/identity"
	records "github.com/tenure-go/tenure/internal/record"
)

// Even if it could prove the death, a member with another owner id waits until the leases of the dead member expire.
func TestMember_WaitsForLeaseOfDeadMember(t *testing.T) {
	run(t, 8, func(t *testing.T, f *fleet) {
		const ttl = 3 * time.Second
		lock, err := identity.AcquireLock()
		require.NoError(t, err)
		defer lock.Release()
		require.NoError(t, lock.File().Close())
		began := time.Now()
		for key, value := range map[[2]string][]byte{
			{"member", "dead"}: records.Encode(groups.MemberRecord{
				OwnerID: "dead", Instance: "1", StartedAt: began.Add(-time.Hour), Host: identity.Host(), Lock: lock.Name(),
			}),
			{"planner", "current"}: records.Encode(groups.PlannerRecord{OwnerID: "dead", Lock: lock.Name()}),
		} {
			granted, err := f.client.Grant(soon(t), int64(ttl.Seconds()))
			require.NoError(t, err)
			f.put(key[0], key[1], string(value), clientv3.WithLease(granted.ID))
		}
		f.start("a", idleHandler)
		f.await("a lease of the dead member has ended", func(s *groups.Snapshot) bool {
			return len(s.Members) > 0 && (s.Members["dead"].OwnerID == "" || s.Planner.OwnerID == "a")
		})
		require.GreaterOrEqual(t, time.Since(began), ttl)
		f.awaitOwned("a", 8)
	})
}
