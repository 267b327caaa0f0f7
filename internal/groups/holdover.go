package groups

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// UseHoldover makes the other members of a group wait for this member's handlers, even if a former etcd leader revokes
// the term's lease. Call it once for each term, before the first claim.
func (s *Store) UseHoldover(term *lease.Term, group tenure.Group, ownerID string) {
	value := string(record.Encode(record.Holdover{OwnerID: ownerID}))
	put := func(name string, id clientv3.LeaseID) clientv3.Op {
		return clientv3.OpPut(s.Session.Keys.Key(group, record.KindHoldover, name), value, clientv3.WithLease(id))
	}

	term.UseHoldover(func(second clientv3.LeaseID) []clientv3.Op {
		return []clientv3.Op{
			put(record.AnchorName(int64(term.ID())), term.ID()),
			put(record.HoldoverName(int64(term.ID()), int64(second)), second),
		}
	})
}

// HeldOver returns the set of owners with a holdover that is in force: they have lost a lease, and their handlers may
// still be running.
func (s *Snapshot) HeldOver() map[string]bool {
	owners := make(map[string]bool)
	for name, ownerID := range s.Holdovers {
		if record.IsInForce(name, s.Holdovers) {
			owners[ownerID] = true
		}
	}

	return owners
}

// holdoverLeases returns the second leases of the holdovers for a member's lease.
func (s *Store) holdoverLeases(
	ctx context.Context, group tenure.Group, id clientv3.LeaseID,
) (leases []clientv3.LeaseID, err error) {
	prefix := s.Session.Keys.Key(group, record.KindHoldover, record.AnchorName(int64(id))+".")
	found, err := s.Session.Txn.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}

	for _, kv := range found.Kvs {
		if string(kv.Key) == prefix+record.AnchorName(kv.Lease) {
			leases = append(leases, clientv3.LeaseID(kv.Lease))
		}
	}

	return leases, nil
}
