package operatorcmd

import (
	"fmt"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is what commands do differently after etcd has lost the records of a running group.

// pausedByLoss continues "partition 7".
const pausedByLoss = "is paused because etcd has lost its data"

// resumeLost is "tenure partition resume --lost". It prints no line for each partition, because there may be thousands.
func (s *operation) resumeLost(named []string) error {
	if s.flags.all || len(named) > 0 {
		return problem.Misuse("--lost selects the partitions itself", "Omit --all and the partitions, or --lost.")
	}

	before := s.mirror.Snapshot()
	lost := inspect.LostPartitions(before)
	if len(lost) == 0 {
		return s.Sayf("no partition of %v %s", s.group, pausedByLoss)
	}

	resumed, err := s.liftPauses(before, lost)
	s.noteStartOver(before, resumed)

	if err != nil {
		return fmt.Errorf("lift the pauses, of which some may remain: %w", err)
	}

	return s.Sayf("resumed %s that the loss had paused: %s", screen.Count(len(lost), "partition", "partitions"),
		inspect.Some(lost, 8))
}

// checkNotLost returns an error if the fleet has put an operator's pause back without the partition's checkpoint.
// Nothing in that pause tells the operator who lifts it, perhaps weeks later, that the partition would start over. A
// pause of the loss counts too, because it may have replaced an operator's pause with --for.
func checkNotLost(before *groups.Snapshot, id string) error {
	loss := before.Controls.Loss
	pause := before.Controls.Paused[id]

	wasPutBack := loss != nil && !loss.Provisional && pause.ByOperator() && !pause.SetAt.After(loss.NoticedAt)
	if (!wasPutBack && !pause.Lost) || hasProgress(before, id) {
		return nil
	}

	return &problem.Error{
		What: "nothing was resumed: partition " + id + " would start over, because etcd has lost its data, " +
			"and it has no checkpoint",
		Do: advice.Run("To start it as a new one, add --force. Otherwise follow docs/runbooks/etcd-lost.md, and first run:",
			"tenure checkpoint import", before.Group.String(), "BACKUP").With("--lost"),
	}
}

// noteStartOver names the resumed partitions whose checkpoints etcd may have lost. That includes those with an
// operator's pause, which the fleet has put back without their checkpoints.
func (s *operation) noteStartOver(before *groups.Snapshot, resumed []string) {
	starting := lists.Filter(resumed, func(id string) bool {
		pause, wasPaused := before.Controls.Paused[id]
		mayBeLost := pause.Lost || (wasPaused && before.Controls.Loss != nil)

		return mayBeLost && !hasProgress(before, id)
	})

	if len(starting) > 0 {
		s.Notef("etcd has lost its data, so partitions without a checkpoint start over, as new ones do: %s",
			inspect.Some(starting, 8))
	}
}

// hasProgress reports whether a partition has a checkpoint, even a corrupt one, or a result.
func hasProgress(s *groups.Snapshot, id string) bool {
	hasCheckpoint := s.Checkpoints.Has(id)
	return hasCheckpoint || s.Controls.Has(id, groups.Finished) || inspect.IsCorrupt(s, id)
}

// stayPaused returns the error of "resume --all" for the pauses that no operator has set.
func stayPaused(before *groups.Snapshot, kept []string) error {
	const prefix = "these stay paused, because "

	group := before.Group.String()
	lost := inspect.LostPartitions(before)
	byOwners := lists.Filter(kept, func(id string) bool { return !before.Controls.Paused[id].Lost })

	afterLoss := "etcd has lost its data: " + inspect.Some(lost, 8)
	afterFailure := "their owners have paused them: " + inspect.Some(byOwners, 8)

	switch {
	case len(lost) == 0:
		return &problem.Error{What: prefix + afterFailure, Do: seePause(group, byOwners[0])}
	case len(byOwners) == 0:
		return &problem.Error{What: prefix + afterLoss, Do: inspect.ResumeLost(group)}
	}

	return &problem.Error{What: prefix + afterFailure + "; and these, because " + afterLoss, Do: inspect.ResumeLost(group)}
}

// onlyLost returns the targets of "tenure checkpoint import --lost". Any other partition has been healed or has run
// since, and a backup would move it back.
func (s *groupScope) onlyLost(now *groups.Snapshot, targets []target) []target {
	lost := lists.Filter(targets, func(t target) bool {
		id := t.Checkpoint.PartitionID
		isUntouched := now.Ownerships.Get(id).OwnerID == "" && !hasProgress(now, id)

		return isUntouched || (now.Controls.Paused[id].Lost && !undoesImport(now, t))
	})

	if skipped := len(targets) - len(lost); skipped > 0 {
		s.Notef("--lost skips %s a checkpoint or an owner",
			screen.Count(skipped, "partition that has", "partitions that have"))
	}

	return lost
}

// undoesImport reports whether a target is older than what this operator has already imported. A partition stays paused
// after the import of its position from the log, and the backup that follows must not replace that.
//
// Any other checkpoint of such a partition is replaced. A process that was first on the empty etcd may have stored it.
func undoesImport(now *groups.Snapshot, t target) bool {
	stored := now.Checkpoints.Get(t.Checkpoint.PartitionID)
	if stored.OwnerID != operator() || stored.State.Reset {
		return false
	}

	next := t.Checkpoint.Position

	return next.IsZero() || transfer.DirectionOf(stored.Position, next) == transfer.Back
}
