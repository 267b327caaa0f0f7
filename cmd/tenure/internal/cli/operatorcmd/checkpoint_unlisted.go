package operatorcmd

import (
	"errors"
	"fmt"
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// spareUnlisted keeps "checkpoint delete --removed" away from the checkpoints that an import is about to set, until a
// source has listed their partitions. A tenant's position is often imported before that, and would look like a departed
// tenant's.
//
// It records them as abandoned, without counting them toward a warning. The planner ends that once a member lists
// them, even if their handlers never store a position, which a mark in the checkpoint could not do.
func (s *groupScope) spareUnlisted(since *groups.Snapshot, o outline, changes plan) error {
	// In the first case, the import itself lists the parts. In the second, only SDK clients use the group, whose
	// partitions no planner would ever add to its list.
	hasList := since.Controls.Partitions != nil
	if (!hasList && o.kind == groups.Job) || (hasList && since.Controls.Kind == "" && len(since.Members) == 0) {
		return nil
	}

	isRemoved := lists.KeyBy(o.removed, func(id string) string { return id })

	var imported, deleted []string
	for _, c := range changes {
		_, isListed := slices.BinarySearch(since.Controls.Partitions, c.partition)

		switch {
		case isListed, isRemoved[c.partition] != "":
		case c.action == actionDelete:
			// This undoes an import.
			deleted = append(deleted, c.partition)
		default:
			imported = append(imported, c.partition)
		}
	}

	unspared, err := s.store.AwaitMembers(s.ctx, s.group, imported)
	if err == nil && len(deleted) > 0 {
		err = s.store.ForgetAbandoned(s.ctx, s.group, deleted)
	}

	switch {
	case errors.Is(err, tenure.ErrCorruptRecord) && !errors.Is(err, tenure.ErrLaterFormat):
		// --removed refuses the group for as long as that record is corrupt.
	case err != nil:
		return fmt.Errorf("no checkpoint was changed: record the partitions that no member lists yet: %w", err)
	case len(unspared) > 0:
		s.Notef("the group cannot remember more unlisted partitions, so do not run \"checkpoint delete --removed\" "+
			"before a member lists these: %s", inspect.Some(unspared, 8))
	case hasList && len(imported) > 0:
		s.Notef("these partitions are shown as abandoned until a member lists them, and --removed spares them: %s",
			inspect.Some(imported, 8))
	}

	return nil
}
