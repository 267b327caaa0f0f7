package groups

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// PauseOwned pauses a partition on behalf of its owner, until an operator resumes it.
//
// Errors: [tenure.ErrOwnershipLost] if the ownership has changed, because an operator may have dealt with the cause
// since; those of [Store.RecordFailed].
func (s *Store) PauseOwned(ctx context.Context, owned tenure.Ownership, control Control) error {
	paused := []FailedOwnership{{Ownership: owned, Control: control}}
	if err := s.validateFailed(paused); err != nil {
		return err
	}

	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	paused, err = s.putIfOwned(ctx, paused, func(o tenure.Ownership, control Control) clientv3.Op {
		return clientv3.OpPut(s.Session.Keys.Control(o.Group, string(Pause), o.PartitionID), string(record.Encode(control)))
	})

	if err == nil && len(paused) == 0 {
		return tenure.ErrOwnershipLost
	}

	return err
}

// IsPaused reads whether a partition is paused.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) IsPaused(ctx context.Context, group tenure.Group, partition string) (bool, error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return false, err
	}
	defer leave()

	control, err := s.Session.Txn.Record(ctx, s.Session.Keys.Control(group, string(Pause), partition))
	return control != nil, err
}
