package groups

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

// deadMember is the predecessor of a joining member: it has the same owner id, and its process is known to be dead.
type deadMember struct {
	record MemberRecord
	lease  clientv3.LeaseID
}

// revokeTimeout is how long a member tries to revoke the leases of a dead process.
const revokeTimeout = 5 * time.Second

// revokeDead revokes the leases of a member whose process is dead. etcd never reuses a lease ID, so duplicate and
// delayed requests are harmless. If revoking fails, the lease expires.
func (s *Store) revokeDead(ctx context.Context, group tenure.Group, dead deadMember) {
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()

	s.Session.Log.Info("process is dead, releasing its partitions", zap.String("owner", dead.record.OwnerID),
		zap.Time("started_at", dead.record.StartedAt))

	// The dead process may have died before it had revoked the lease of its own predecessor. If it had none, this is
	// lease 0.
	replaced, _ := strconv.ParseInt(dead.record.Replaced, 16, 64)
	for _, id := range []clientv3.LeaseID{dead.lease, clientv3.LeaseID(replaced)} {
		if err := s.revokeWithHoldovers(ctx, group, id); err != nil {
			s.Session.Log.Warn("lease of a dead process not revoked, partitions stay owned until it expires",
				zap.String("lease", fmt.Sprintf("%x", int64(id))), zap.Error(err))
			return
		}
	}

	s.revokeDeadPlanner(ctx, group, dead.record.OwnerID)
	identity.ForgetLock(dead.record.Lock)
}

// revokeWithHoldovers revokes a member's lease, and before that its holdovers. Otherwise all claims in the group would
// wait until those have expired.
func (s *Store) revokeWithHoldovers(ctx context.Context, group tenure.Group, member clientv3.LeaseID) error {
	if member == clientv3.NoLease {
		return nil
	}

	holdovers, err := s.holdoverLeases(ctx, group, member)
	if err != nil {
		return err
	}

	for _, id := range append(holdovers, member) {
		_, err := txn.Retry(ctx, s.Session.Txn, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
			return s.Session.Client.Revoke(ctx, id)
		})

		if err != nil && !errors.Is(err, tenure.ErrLeaseGone) {
			return err
		}
	}

	return nil
}

// revokeDeadPlanner revokes the planner's lease if the planner is a dead process with this owner id, so that a member
// can become the planner. If that fails, the lease expires soon.
func (s *Store) revokeDeadPlanner(ctx context.Context, group tenure.Group, ownerID string) {
	found, err := s.Session.Txn.Record(ctx, s.Session.Keys.Key(group, record.KindPlanner, plannerName))
	if err != nil {
		return
	}

	// The owner id alone proves nothing: a live process may have used it and still be the planner. So check its lock.
	planner, err := record.Decode[PlannerRecord](found.GetValue())
	if err != nil || planner.OwnerID != ownerID || !identity.IsDead(planner.Lock) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, txn.MinAttemptTimeout)
	defer cancel()

	if _, err := s.Session.Client.Revoke(etcdrpc.WithoutMetadata(ctx), clientv3.LeaseID(found.Lease)); err != nil {
		s.Session.Log.Debug("lease of a dead planner not revoked", zap.Error(err))
	}
}
