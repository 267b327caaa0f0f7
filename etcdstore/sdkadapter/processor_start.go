package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstart"
	"github.com/tenure-go/tenure/internal/shell"
)

// starts are the program's start positions.
type starts struct{ given azeventhubs.StartPositions }

// newStarts copies the positions. The offset "@latest" is another way to write Latest.
func newStarts(given azeventhubs.StartPositions) starts {
	plain := func(start azeventhubs.StartPosition) azeventhubs.StartPosition {
		if start.Offset != nil && *start.Offset == "@latest" {
			return azeventhubs.StartPosition{Latest: new(true)}
		}

		return start
	}

	copied := azeventhubs.StartPositions{
		Default:      plain(given.Default),
		PerPartition: make(map[string]azeventhubs.StartPosition),
	}

	for id, start := range given.PerPartition {
		copied.PerPartition[id] = plain(start)
	}

	return starts{given: copied}
}

func (s starts) isLatest(id string) bool {
	return hublink.IsLatest(hublink.ConfiguredStart(s.given, id))
}
func (s starts) isUnstated(id string) bool { return !hublink.IsStated(s.given, id) }

// after returns where a partition continues after its checkpoint, which may be zero. generation is the hub's.
func (s starts) after(id string, checkpoint tenure.Position, generation string) azeventhubs.StartPosition {
	switch {
	case areOtherHubs(checkpoint.Generation(), generation):
		return fromEarliest()
	case !checkpoint.IsZero():
		return hublink.StartAfter(record.CleanPosition(checkpoint))
	case s.isLatest(id):
		// The group has started without this partition, so all its events are newer than the group.
		return fromEarliest()
	}

	return hublink.ConfiguredStart(s.given, id)
}

func fromEarliest() azeventhubs.StartPosition { return azeventhubs.StartPosition{Earliest: new(true)} }

// groupStart starts a new group before the member joins it. Only the member's source uses it, and never concurrently.
type groupStart struct {
	hub    hub
	starts starts
	log    *zap.Logger

	latest *sdkstart.Latest // nil until the program's positions are accepted
}

// ensure stores the latest events as the checkpoints of a new group, if the program starts there. Once it has
// succeeded, it sends no more requests: if etcd loses its data later, the member puts the checkpoints back.
func (g *groupStart) ensure(ctx context.Context, records *groups.Store, ids []string) error {
	if g.latest == nil {
		if err := g.requireStated(ctx, records, ids); err != nil {
			return err
		}

		g.latest = sdkstart.NewLatest(records, g.hub.Group(), g.hub, g.starts.isLatest, g.log)
	}

	err := g.latest.Start(ctx)
	if errors.Is(err, sdkstart.ErrHub) {
		return tenure.Transient(fmt.Errorf("start a new consumer group: %w", err))
	}

	return err
}

// requireStated fails in a new group unless the program has stated where each partition starts. The SDK's default would
// pass over the backlog if the prefix is wrong, an import was forgotten, or etcd has lost its data.
func (g *groupStart) requireStated(ctx context.Context, records *groups.Store, ids []string) error {
	unstated := slices.IndexFunc(ids, g.starts.isUnstated)
	if unstated < 0 {
		return nil
	}

	group := g.hub.Group()
	if isNew, err := sdkstart.IsNew(ctx, records, group); !isNew {
		return err
	}

	reset := shell.Command("tenure checkpoint reset", group.String()).
		With("--all", "--if-new", "--source", "eventhubs", "--to", "latest").With(records.Session.Keys.Flags()...)

	return fmt.Errorf("%w: group %v has no checkpoints, and StartPositions has no position for partition %s. "+
		"If the group has run before, check the endpoints and the prefix, or import its checkpoints (docs/migration.md). "+
		"Otherwise set StartPositions.Default to Earliest or Latest, or run once: %s",
		tenure.ErrInvalidArgument, group, ids[unstated], reset)
}
