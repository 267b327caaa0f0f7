package operatorcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is how a plan is applied, and how its undo is printed.

// applyPlan prints the records that a plan replaces, and then replaces them. Standard output gets nothing else, so that
// it can be imported.
//
// If it printed them afterwards, a crash or a full disk would lose the only copy. A history of changes in etcd would be
// another record, with its own retention and permissions.
func (s *groupScope) applyPlan(r rewrite, p plan) error {
	changes := p.with(actionSet, actionDelete)
	ids := lists.Map(changes, func(c change) string { return c.partition })
	if err := cmp.Or(s.printRecords(r.since, ids), s.noteCorrupt(r.since, ids)); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}

	if r.prepare != nil {
		if err := r.prepare(changes); err != nil {
			return err
		}
	}

	// The plan keeps the old slice alive, so avoid a copy if possible.
	if len(changes) < len(r.targets) {
		r.targets = lists.Map(changes, func(c change) target { return *c.next })
	}

	return s.write(r)
}

// noteApplied prints the totals of a command that has applied its plans.
func (s *groupScope) noteApplied(since *groups.Snapshot, set, deleted, unchanged int) {
	s.Notef("%s set, %d deleted, %d unchanged", screen.Count(set, "checkpoint", "checkpoints"), deleted, unchanged)

	if set+deleted > 0 {
		s.adviseImport(since)
	}
}

// maxRaces is how often in a row a rewrite may lose against the checkpoints of owners.
const maxRaces = 20

// write stores the targets of a rewrite, whose old records are printed.
func (s *groupScope) write(r rewrite) error {
	if len(r.targets) >= manyPartitions {
		s.stopFollowing()
	}

	changed := &progress{app: s.App, what: "checkpoints changed", total: len(r.targets), alwaysShows: true}

	err := s.writeUntilDone(r, changed)
	if err != nil {
		changed.noteStopped(s.ctx)
	}

	return err
}

// writeUntilDone repeats [groupScope.writeOnce] while it loses against the checkpoints of owners.
func (s *groupScope) writeUntilDone(r rewrite, changed *progress) error {
	races := 0
	isWritten := make(map[string]bool)

	count := func(written []groups.PartitionRecords) {
		ids := lists.Map(written, func(records groups.PartitionRecords) string { return records.Checkpoint.PartitionID })
		for _, id := range ids {
			isWritten[id] = true
		}

		races = 0
		changed.add(ids)
	}

	for {
		err := s.writeOnce(r, count)
		hasLostRace := errors.Is(err, tenure.ErrCheckpointConflict) && !errors.Is(err, tenure.ErrOutcomeUnknown)
		if !hasLostRace || r.derive == nil || !r.force {
			return explainRewrite(err, r.force)
		}

		r.targets = lists.Filter(r.targets, func(t target) bool { return !isWritten[t.Checkpoint.PartitionID] })
		if races++; races == maxRaces {
			ids := lists.Map(r.targets, func(t target) string { return t.Checkpoint.PartitionID })
			operands, flags := pauseArguments(s.group, ids)

			return &problem.Error{What: "the owners store checkpoints faster than the command can change them", Err: err,
				Do: advice.Run("Pause these partitions, run the command again for them, and resume them:",
					"tenure partition pause", operands...).With(flags...)}
		}

		if err := s.deriveAgain(&r); err != nil {
			return err
		}
	}
}

// writeOnce stores the targets of a rewrite, up to the first transaction that fails.
func (s *groupScope) writeOnce(r rewrite, count func([]groups.PartitionRecords)) error {
	next := lists.Map(r.targets, func(t target) groups.PartitionRecords { return t.PartitionRecords })
	options := &groups.RewriteOptions{TakeAway: r.force, Overwrite: r.derive == nil, Ops: r.ops, Progress: count}

	return s.store.RewriteRecords(s.ctx, r.since, next, options)
}

// deriveAgain updates a rewrite from a new snapshot, and prints the records that have changed.
func (s *groupScope) deriveAgain(r *rewrite) error {
	now, err := s.read()
	if err != nil {
		return err
	}

	var changed []groups.PartitionRecords
	for i, t := range r.targets {
		id := t.Checkpoint.PartitionID
		before, after := r.since.RecordsOf(id), now.RecordsOf(id)

		// The operator's numbers would mean other events.
		if before.Checkpoint.Position.Generation() != after.Checkpoint.Position.Generation() {
			return explainRewrite(fmt.Errorf("%w: partition %q has another generation", tenure.ErrCheckpointConflict, id), true)
		}

		c, err := r.derive(now, t)
		if err != nil {
			return err
		}

		r.targets[i].PartitionRecords = now.RecordsAfter(c)
		if !sameRecords(before, after) {
			changed = append(changed, after)
		}
	}

	r.since = now
	return cmp.Or(transfer.WriteCorrections(s.recordOutput(), changed), r.refusalOf(r.plan()))
}

// printRecords prints the records of partitions to standard output, in the format of an export.
func (s *groupScope) printRecords(since *groups.Snapshot, ids []string) error {
	return writeRecords(s.recordOutput(), since, exportable(since, ids))
}

// recordOutput returns standard output, metered over all records that the command prints.
func (s *groupScope) recordOutput() io.Writer {
	if s.records == nil {
		s.records = metered(s.App, s.Stdout)
	}

	return s.records
}

// metered returns a writer for records, which notes it if an import would refuse their size.
func metered(a *cli.App, w io.Writer) io.Writer {
	return transfer.DefaultLimits().Meter(w, func() {
		a.Notef("the output exceeds the limits of an import, which will need --any-size and %s of memory for each line",
			memoryPerLine)
	})
}

// writeRecords writes the records of partitions in the format of an export, without copying all of them first.
func writeRecords(w io.Writer, since *groups.Snapshot, ids []string) error {
	const linesAtOnce = 10_000

	for some := range slices.Chunk(ids, linesAtOnce) {
		if err := transfer.WriteLines(w, lists.Map(some, since.RecordsOf)); err != nil {
			return err
		}
	}

	return nil
}

// exportable omits the partitions with a corrupt checkpoint, which no line can state.
func exportable(since *groups.Snapshot, ids []string) []string {
	return lists.Filter(ids, func(id string) bool { return !inspect.IsCorrupt(since, id) })
}

// noteCorrupt prints the records of partitions that printRecords cannot, as they are in etcd.
func (s *groupScope) noteCorrupt(since *groups.Snapshot, ids []string) error {
	if len(since.Corrupt) == 0 {
		return nil
	}

	var unprinted []string
	for _, id := range ids {
		hasNoLine := inspect.IsCorrupt(since, id)
		for _, key := range s.store.KeysOfRecords(s.group, id) {
			if hasNoLine || since.Corrupt[key] != nil {
				unprinted = append(unprinted, key)
			}
		}

		// A rewrite deletes the ownership too.
		if key := s.store.Session.Keys.Key(s.group, record.KindOwnership, id); since.Corrupt[key] != nil {
			unprinted = append(unprinted, key)
		}
	}

	slices.Sort(unprinted)

	for _, key := range unprinted {
		kv, err := s.store.Session.Txn.Record(s.ctx, key)
		if err != nil {
			return err
		}

		if kv != nil {
			s.Notef("because of a corrupt record, an import cannot restore %s, which was %q", kv.Key, kv.Value)
		}
	}

	return nil
}

// adviseImport prints how to undo a command that has printed its records.
func (s *groupScope) adviseImport(since *groups.Snapshot) {
	undo := advice.Run("To undo, save the lines from standard output as FILE, and import them:",
		"tenure checkpoint import", s.group.String(), "FILE")
	if len(since.Members) > 0 {
		undo = undo.With("--force")
	}

	s.Advise(undo)
}
