package operatorcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is what an export holds about its group as a whole, and what it lacks.

// outline is what the lines of a file state about their group.
type outline struct {
	kind groups.Kind // empty if no member had joined it

	listed, removed []string // see [groups.PartitionRecords].Removed
	absent          []string // those without a checkpoint
}

func outlineOf(targets []target) (o outline) {
	for _, t := range targets {
		id := t.Checkpoint.PartitionID
		o.kind = cmp.Or(o.kind, t.Kind)

		if t.Removed {
			o.removed = append(o.removed, id)
		} else {
			o.listed = append(o.listed, id)
		}

		if !record.HasPosition(t.Checkpoint) {
			o.absent = append(o.absent, id)
		}
	}

	return o
}

// restoreOutline gives a group the kind of an export, and a job its list, unless it had them before the import.
//
// A job consists of the parts in its list, even if its source no longer has them. Without the list, it could report
// success although a part has failed or never ran.
//
// A stream's members write its list again. We must not: a file may hold only some of the lines, and a consumer that
// starts at the latest events would take the other partitions for added ones, and repeat all their events.
func (s *groupScope) restoreOutline(before *groups.Snapshot, o outline) error {
	switch existing := before.Controls.Kind; {
	case o.kind == "":
		return nil
	case existing != "" && existing != o.kind:
		s.Notef("the lines are of a %s, but %v remains a %s", o.kind, s.group, existing)
		return nil
	}

	var parts []string
	switch hasList := before.Controls.Partitions != nil; {
	case o.kind == groups.Job && hasList:
		// If we extended the list, an undo would bring back parts that an operator has removed since.
		s.noteUnlisted(before, o.listed)
	case o.kind == groups.Job:
		// A checkpoint that is older than the list, and not in it, would count as removed.
		others := before.Checkpoints.Map()
		for _, id := range slices.Concat(o.listed, o.removed) {
			delete(others, id)
		}

		parts = slices.Concat(o.listed, inspect.Sorted(others))
	case !hasList && len(o.absent) > 0:
		s.Notef("these partitions have no checkpoint, and are shown only once a member lists them: %s",
			inspect.Some(o.absent, 8))
	}

	switch err := s.store.RestoreGroup(s.ctx, s.group, o.kind, parts); {
	case errors.Is(err, tenure.ErrCorruptRecord):
		s.Notef("the job's list of parts is not restored: %v", err)
	case err != nil:
		return fmt.Errorf("the checkpoints are imported, but not the group's kind or list, so repeat the import: %w", err)
	case len(parts) > 0:
		s.Advise(advice.Run(fmt.Sprintf("The job had no list, and now has %s. An undo keeps them. To remove the job:",
			screen.Count(len(parts), "part", "parts")), "tenure group delete", s.group.String()))
	}

	return nil
}

// noteUnlisted names the imported parts that do not belong to the job.
func (s *groupScope) noteUnlisted(job *groups.Snapshot, ids []string) {
	unlisted := lists.Filter(ids, func(id string) bool {
		_, isListed := slices.BinarySearch(job.Controls.Partitions, id)
		return !isListed
	})

	if len(unlisted) > 0 {
		s.Notef("these parts are not in the job's list, and count only once its source lists them: %s",
			inspect.Some(unlisted, 8))
	}
}

// noteNotExported counts the lasting records of a group that no line of its export holds.
func (s *groupScope) noteNotExported(snapshot *groups.Snapshot) error {
	skipped, err := s.store.CountSkipped(s.ctx, s.group)
	if err != nil {
		return fmt.Errorf("count the skipped events: %w", err)
	}

	var lacking []string
	add := func(n int, one, many string) {
		if n > 0 {
			lacking = append(lacking, screen.Count(n, one, many))
		}
	}

	controls := snapshot.Controls
	add(len(controls.Paused), "pause", "pauses")
	add(len(controls.Pinned), "pin", "pins")
	add(len(controls.Excluded), "partition's exclusions", "partitions' exclusions")
	add(len(controls.Cordoned), "cordon", "cordons")
	add(len(controls.Drained), "drain", "drains")
	add(len(snapshot.Abandoned().Partitions), "mark of an abandoned partition", "marks of abandoned partitions")
	add(skipped, "record of a skipped event", "records of skipped events")
	if controls.StuckAfter != 0 {
		lacking = append(lacking, "the limit of stuck-after")
	}

	if len(lacking) > 0 {
		s.Notef("%v: an export does not hold these, so an import cannot restore them: %s", s.group,
			strings.Join(lacking, ", "))
	}

	return nil
}
