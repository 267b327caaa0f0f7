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

// PauseTruncated pauses a partition whose stream has gone back, if isBeyond is true of its checkpoint. It returns the
// reason that it has stored, or "" if it has done nothing: either a pause already records the truncation, or an
// operator has moved the checkpoint back.
//
// It replaces any other pause. Suppose that Ann has paused the partition, and the stream is restored and grows back. If
// her pause stayed, she could resume the partition, and it would miss the new events up to its checkpoint. Adding
// Survived to her pause would not do, because commands and alerts look for Failed, even those of earlier versions.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) PauseTruncated(
	ctx context.Context, group tenure.Group, partition string, control Control, isBeyond func(tenure.Checkpoint) bool,
) (reason string, err error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return "", err
	}
	defer leave()

	key := s.Session.Keys.Control(group, string(Pause), partition)
	checkpointKey := s.Session.Keys.Key(group, record.KindCheckpoint, partition)
	reads := []clientv3.Op{clientv3.OpGet(key), clientv3.OpGet(checkpointKey)}

	for {
		found, err := s.Session.Txn.Commit(ctx, nil, reads, nil)
		if err != nil {
			return "", err
		}

		// A corrupt pause covers nothing, and a corrupt checkpoint is beyond nothing.
		existing, _ := record.Decode[Control](found.Record(0).GetValue())
		checkpoint, _, _ := record.DecodeCheckpoint(found.Record(1).GetValue())
		if !isBeyond(checkpoint) || existing.covers(control) {
			return "", nil
		}

		pause := control
		pause.Reason += existing.quote()
		isSamePause := txn.Unchanged(key, found.Record(0).GetModRevision())
		put := clientv3.OpPut(key, string(record.Encode(pause)))

		// We do not compare the checkpoint. A draining owner keeps changing it, and never looks at the stream again. If
		// an operator has repaired the partition meanwhile, the cost is a needless pause, but no event is missed.
		result, err := s.Session.Txn.Commit(ctx, []clientv3.Cmp{isSamePause}, []clientv3.Op{put}, nil)
		if err != nil {
			return "", err
		}

		if result.Succeeded {
			return pause.Reason, nil
		}
	}
}

// covers reports whether a pause records a truncation that goes back at least as far as that of another.
func (c Control) covers(other Control) bool {
	survived, err := strconv.ParseInt(c.Survived, 10, 64)
	last, _ := strconv.ParseInt(other.Survived, 10, 64)

	return err == nil && survived <= last
}

// quote returns what a pause that replaces this one must add to its reason. The repair of a truncation does not deal
// with this pause's cause.
func (c Control) quote() string {
	const intro = ". Resuming also ends the pause by "

	switch {
	case c.ByOperator():
		return strings.TrimSuffix(intro+c.SetBy+": "+c.Reason, ": ")
	case c.Failed && c.Survived == "" && !c.Lost:
		// It may advise a reset to a number that the stream has lost, which would pass new events.
		return intro + "its owner, whose advice applies only to events that have survived: " + c.Reason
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
