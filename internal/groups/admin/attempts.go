package admin

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// EndDelay lets a part's next attempt begin now, although it waits for its backoff or for a delay that its handler has
// asked for. The part keeps its attempts. EndDelay reports false if the part is not between two attempts.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func EndDelay(ctx context.Context, s *groups.Store, since *groups.Snapshot, part string) (ended bool, err error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return false, err
	}
	defer leave()

	key := s.Session.Keys.Control(since.Group, record.ControlAttempts, part)
	stored, err := s.Session.Txn.Record(ctx, key)
	if err != nil {
		return false, err
	}

	// A record that is missing or corrupt has no delay.
	attempts, _ := record.Decode[groups.Attempts](stored.GetValue())
	if attempts == (groups.Attempts{}) || attempts.Running != "" {
		return false, nil
	}

	attempts.RetryAt = time.Time{}
	attempts.WaitsFor = ""

	// The owner is asleep and does not watch the record, but reads it with its next claim. So we take the part away. If
	// the delay ends between our read and the transaction, that would interrupt a call. But each call first changes the
	// record, so the compare fails.
	ops := []clientv3.Op{
		clientv3.OpPut(key, string(record.Encode(attempts))),
		clientv3.OpDelete(s.Session.Keys.Key(since.Group, record.KindOwnership, part)),
	}

	_, err = s.Session.CommitEach(ctx, "attempts", []txn.Cond{{
		If:   []clientv3.Cmp{txn.Unchanged(key, stored.ModRevision)},
		Then: append(ops, s.AlertOwners([]tenure.Ownership{since.Ownerships.Get(part)})...),
	}})

	// If the compare has failed, an attempt has begun, so the delay has ended either way.
	return err == nil, err
}
