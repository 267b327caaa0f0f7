package consume

import (
	"context"
	"fmt"
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/validate"
)

// This file keeps the command out of a group that has been imported, and whose fleet has yet to start.
//
// An import cannot tell whose group it is, so it leaves no mark of a program. But neither does it list the group's
// partitions, as this command's members do. Those have no list only while they heal, or before their first plan.

// checkResume reports whether the group has only been imported, which is an error without ShareGroup. Otherwise it
// calls OnResume, if the group has checkpoints.
func (c *Config) checkResume(ctx context.Context, group tenure.Group) (isImported bool, _ error) {
	found, err := groups.New(c.Store.Session()).Read(ctx, group)
	switch {
	case ctx.Err() != nil:
		return false, nil //nolint:nilerr // The command is stopping.
	case err != nil:
		return false, fmt.Errorf("read the group: %w", err)
	case found.Checkpoints.Len() == 0:
		return false, nil
	}

	isImported = found.ListWritten == 0 && len(found.Members) == 0
	if isImported && !c.ShareGroup {
		what := fmt.Sprintf("group %v has checkpoints that were imported, or that another program has stored", group)
		return true, problem.MisuseWith(what, advice.Help(
			"If they are another program's, it would never get the events that this command prints.\n"+
				"If they are this command's, as after a backup or a rename, add --share-group once.\n"+
				"To only look at events, see:", "tenure peek"))
	}

	if c.OnResume != nil {
		c.OnResume(group, found.Checkpoints.Len())
	}

	return isImported, nil
}

// adopt lists the partitions of an imported group, as its first member would. A run to the end does not join a group
// that is there already, so the next run would need ShareGroup again.
func (c *Config) adopt(ctx context.Context, group tenure.Group, partitions balancer.Source) error {
	ids, err := partitions(ctx)
	if err != nil {
		return fmt.Errorf("list the partitions: %w", err)
	}

	ids = slices.DeleteFunc(slices.Sorted(slices.Values(ids)), validate.IsInvalidID)
	if err := groups.New(c.Store.Session()).NewList(group, paged.DefaultSize).Add(ctx, ids); err != nil {
		return fmt.Errorf("store the list of partitions: %w", err)
	}

	return nil
}
