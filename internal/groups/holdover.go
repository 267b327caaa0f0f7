package groups

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// PutHoldover returns the operations that put the holdover for a member's lease on a second lease, and its anchor.
func (s *Store) PutHoldover(group tenure.Group, ownerID string, first, second clientv3.LeaseID) []clientv3.Op {
	value := string(record.Encode(record.Holdover{OwnerID: ownerID}))
	put := func(name string, id clientv3.LeaseID) clientv3.Op {
		return clientv3.OpPut(s.Session.Keys.Key(group, record.KindHoldover, name), value, clientv3.WithLease(id))
	}

	return []clientv3.Op{
		put(record.AnchorName(int64(first)), first),
		put(record.HoldoverName(int64(first), int64(second)), second),
	}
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
