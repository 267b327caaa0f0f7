package groups

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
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

// PauseAtCheckpoint pauses a partition because of its checkpoint in a snapshot, and reports whether it has. It keeps an
// existing pause. It also does nothing if the checkpoint has changed, because an operator may have dealt with the
// cause.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) PauseAtCheckpoint(
	ctx context.Context, since *Snapshot, partition string, control Control,
) (bool, error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return false, err
	}
	defer leave()

	keys := s.Session.Keys
	key := keys.Control(since.Group, string(Pause), partition)
	unchanged := []clientv3.Cmp{
		txn.Unchanged(key, 0),
		txn.Unchanged(keys.Key(since.Group, record.KindCheckpoint, partition), since.Written[partition]),
	}

	put := clientv3.OpPut(key, string(record.Encode(control)))
	result, err := s.Session.Txn.Commit(ctx, unchanged, []clientv3.Op{put}, nil)

	return err == nil && result.Succeeded, err
}

// PausedAt reads the revision of a partition's pause, or 0 if it is not paused.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) PausedAt(ctx context.Context, group tenure.Group, partition string) (int64, error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return 0, err
	}
	defer leave()

	control, err := s.Session.Txn.Record(ctx, s.Session.Keys.Control(group, string(Pause), partition))
	return control.GetModRevision(), err
}
