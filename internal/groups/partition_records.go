package groups

import (
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// PartitionRecords are the records that a rewrite replaces together.
type PartitionRecords struct {
	// Checkpoint names the group and the partition. It has no position if there is no checkpoint.
	Checkpoint tenure.Checkpoint

	// Finished and Attempts are the records of a part of a job, or nil. See [Controls].
	Finished *Control
	Attempts *Attempts

	// Kind is the group's, or empty. A rewrite ignores it, but see [Store.RestoreKind].
	Kind Kind

	// Removed means that an operator has removed this part from its job, which must not run it again. A rewrite ignores
	// it. A stream needs no such mark, because its members run only what their sources list.
	Removed bool
}

// RecordsOf returns a partition's records. It treats a corrupt record as missing.
func (s *Snapshot) RecordsOf(partition string) PartitionRecords {
	r := PartitionRecords{Checkpoint: s.Checkpoints.Get(partition), Kind: s.Controls.Kind}
	r.Checkpoint.Group = s.Group
	r.Checkpoint.PartitionID = partition

	_, isListed := slices.BinarySearch(s.Controls.Partitions, partition)
	isUnlisted := s.Controls.Partitions != nil && !isListed && !s.Controls.Abandoned.Has(partition)
	r.Removed = s.IsJob() && isUnlisted && record.HasPosition(r.Checkpoint)

	if control, found := s.Controls.Finished[partition]; found {
		r.Finished = &control
	}

	if attempts, found := s.Controls.Attempted[partition]; found {
		// If these records are restored after the owner has gone, the next one would take its call for a crash.
		if attempts.Running != "" && s.Ownerships.Get(partition).OwnerID != "" {
			attempts.Count--
			attempts.Running = ""
		}

		r.Attempts = &attempts
	}

	return r
}

// RecordsAfter returns the records that a partition has once [Store.RewriteCheckpoints] has written its checkpoint. A
// part of a job gets fresh attempts. If it had failed, it runs again, or counts as done if the checkpoint says so.
func (s *Snapshot) RecordsAfter(c tenure.Checkpoint) PartitionRecords {
	// Keep the arrival rate, by which the planner balances.
	if record.HasPosition(c) {
		c.State.Arrivals = s.Checkpoints.Get(c.PartitionID).State.Arrivals
	}

	r := PartitionRecords{Checkpoint: c, Kind: s.Controls.Kind}

	// The planner does not read checkpoints. A control tells it which partitions are finished.
	if c.State.Finished {
		r.Finished = &Control{}
	}

	return r
}
