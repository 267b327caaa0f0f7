package groups

import (
	"context"
	"strconv"
	"strings"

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

// PauseAtCheckpoint pauses a partition because its checkpoint in a snapshot is beyond a truncation. It returns the
// reason that it has stored, or "" if it has done nothing: either a pause already covers the truncation, or the
// checkpoint has changed, because an operator may have dealt with the cause.
//
// It replaces any other pause. Suppose that Ann has paused the partition, and the stream is restored and grows back. If
// her pause stayed, she could resume the partition, and it would miss the new events up to its checkpoint. Adding
// Survived to her pause would not do, because commands and alerts look for Failed, even those of earlier versions.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) PauseAtCheckpoint(
	ctx context.Context, since *Snapshot, partition string, control Control,
) (reason string, err error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return "", err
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
		if err != nil {
			return "", err
		}

		if result.Succeeded {
			return pause.Reason, nil
		}

		// A corrupt pause covers nothing.
		found := result.Record(0)
		existing, _ := record.Decode[Control](found.GetValue())
		if found.GetModRevision() == replaced || existing.Covers(control) {
			return "", nil
		}

		replaced = found.GetModRevision()
		pause.Reason = control.Reason + existing.operatorsReason()
	}
}

// Covers reports whether a pause records a truncation that goes back at least as far as that of another.
func (c Control) Covers(other Control) bool {
	survived, err := strconv.ParseInt(c.Survived, 10, 64)
	last, _ := strconv.ParseInt(other.Survived, 10, 64)

	return err == nil && survived <= last
}

// operatorsReason returns what a pause that replaces this one must add to its reason. The operator may want the
// partition to stay paused after its repair.
func (c Control) operatorsReason() string {
	const intro = ". Resuming also ends the pause by "

	if c.ByOperator() {
		return strings.TrimSuffix(intro+c.SetBy+": "+c.Reason, ": ")
	}

	if _, earlier, found := strings.Cut(c.Reason, intro); found {
		return intro + earlier
	}

	return ""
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
