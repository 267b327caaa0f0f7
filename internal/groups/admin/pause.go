package admin

import (
	"context"

	"github.com/tenure-go/tenure/internal/groups"
)

// Pause pauses partitions on behalf of an operator. It keeps the pauses that were set after the snapshot: if an owner
// has just found its stream truncated, we would erase the only record of that.
//
// Errors: those of [SetControl].
func Pause(
	ctx context.Context, s *groups.Store, since *groups.Snapshot, control groups.Control, partitions ...string,
) error {
	return setControl(ctx, s, since.Group, groups.Pause, control, partitions, unlessPutSince(since))
}

// Resume lifts the pauses of partitions. Like [Pause], it keeps those that were set after the snapshot.
//
// Errors: those of [RemoveControl].
func Resume(ctx context.Context, s *groups.Store, since *groups.Snapshot, partitions ...string) error {
	return removeControl(ctx, s, since.Group, groups.Pause, partitions, unlessPutSince(since))
}
