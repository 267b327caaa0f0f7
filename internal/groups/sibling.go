package groups

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// ErrAlreadyMember means that the process has another member in the group, and that at least one of the two has a
// default owner id.
var ErrAlreadyMember = errors.New("this process is already a member of the group")

// CheckSiblings returns [ErrAlreadyMember] if a live member of the same process joined the group earlier, with an
// owner id that starts with prefix. If two members join concurrently, only the later one fails.
//
// A member that could not reach etcd when it left still has a record. So CheckSiblings waits until the other record is
// deleted, or its lease is renewed.
//
// Errors: [ErrAlreadyMember]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (p *Presence) CheckSiblings(ctx context.Context, prefix string) error {
	ctx, leave, err := p.store.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	samples := make(map[clientv3.LeaseID]*leaseSample)
	pause := retry.NewBackoff(minPollPause, maxPollPause)
	for {
		siblings, err := p.siblings(ctx, prefix)
		if err != nil || len(siblings) == 0 {
			return err
		}

		for lease, ownerID := range siblings {
			if samples[lease] == nil {
				samples[lease] = new(leaseSample)
			}

			switch renewed, err := p.store.isRenewed(ctx, lease, samples[lease]); {
			case err != nil:
				return err
			case renewed:
				return fmt.Errorf("%w, as %.128q, and each partition would reach only one of the two: use a group for "+
					"each handler, or set a different Options.OwnerID for each member to share the partitions",
					ErrAlreadyMember, ownerID)
			}
		}

		if pause.Wait(ctx) != nil {
			return context.Cause(ctx)
		}
	}
}

// siblings returns the owner ids of the records that CheckSiblings looks for, by lease.
func (p *Presence) siblings(ctx context.Context, prefix string) (map[clientv3.LeaseID]string, error) {
	found, err := p.store.Session.Txn.Get(ctx, p.store.Session.Keys.Key(p.group, record.KindMember, prefix),
		clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}

	siblings := make(map[clientv3.LeaseID]string)
	for _, kv := range found.Kvs {
		m, err := DecodeMember(kv.Value)
		if err != nil || m.Process != p.process {
			continue
		}

		// If two members join concurrently and each counted the other, both would fail.
		isEarlier := kv.CreateRevision < p.joined && string(kv.Key) != p.key
		isActive := !m.Leaving && kv.Lease != 0
		if isEarlier && isActive {
			siblings[clientv3.LeaseID(kv.Lease)] = m.OwnerID
		}
	}

	return siblings, nil
}
