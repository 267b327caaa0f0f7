package groups

import (
	"context"
	"time"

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

// PauseAtCheckpoint pauses a partition because its checkpoint in a snapshot is beyond a truncation, and reports whether
// it has. It does nothing if a pause already records a truncation, or if the checkpoint has changed, because an
// operator may have dealt with the cause.
//
// Another pause is not enough. Suppose that Ann has paused the partition, and the stream is restored and grows back. If
// her pause stayed as it is, she could resume the partition, and it would miss the new events up to its checkpoint.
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
	isSameCheckpoint := txn.Unchanged(keys.Key(since.Group, record.KindCheckpoint, partition), since.Written[partition])

	pause := control
	var replaced int64 // the ModRevision of the existing pause

	for {
		unchanged := []clientv3.Cmp{txn.Unchanged(key, replaced), isSameCheckpoint}
		put := clientv3.OpPut(key, string(record.Encode(pause)))

		result, err := s.Session.Txn.Commit(ctx, unchanged, []clientv3.Op{put}, []clientv3.Op{clientv3.OpGet(key)})
		if err != nil || result.Succeeded {
			return err == nil, err
		}

		found := result.Record(0)
		existing, err := record.Decode[Control](found.GetValue())
		if found.GetModRevision() == replaced || existing.Survived != "" {
			return false, nil
		}

		replaced = found.GetModRevision()
		pause = control

		// An operator's pause keeps its reason, which may outlast the repair. But it must not expire.
		if err == nil && !existing.Failed {
			pause = existing
			pause.Survived = control.Survived
			pause.ExpiresAt = time.Time{}
		}
	}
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
