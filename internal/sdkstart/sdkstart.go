// Package sdkstart decides where the Processors of the Event Hubs SDKs start without a checkpoint. The Blob gateway and
// sdkadapter.NewProcessor share it.
//
// Most SDKs start such a partition at its latest event, and look that up again for each owner. If a quiet partition
// gets events while its process restarts, nothing ever reads them. So "latest" is looked up only once, for all
// partitions of a new group, and is stored as their checkpoints. Any partition that lacks a checkpoint after that
// starts at its first event: it may have been added since, and all its events are then newer than the group.
package sdkstart

import (
	"context"
	"errors"
	"fmt"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// ErrHub means that a new group has not started, because its event hub could not be read.
var ErrHub = errors.New("the event hub cannot be read")

// Hub queries an event hub, like the SDK's clients.
type Hub interface {
	GetEventHubProperties(
		ctx context.Context, options *azeventhubs.GetEventHubPropertiesOptions,
	) (azeventhubs.EventHubProperties, error)

	GetPartitionProperties(
		ctx context.Context, id string, options *azeventhubs.GetPartitionPropertiesOptions,
	) (azeventhubs.PartitionProperties, error)
}

// IsNew reports whether a group has yet to start, as [groups.Snapshot.IsNew] defines it.
func IsNew(ctx context.Context, records *groups.Store, group tenure.Group) (bool, error) {
	seen, err := readIfNew(ctx, records, group)
	return seen != nil, err
}

// readIfNew returns the records of a new group, and nil for any other group.
func readIfNew(ctx context.Context, records *groups.Store, group tenure.Group) (*groups.Snapshot, error) {
	// A list of partitions saves reading all checkpoints. If it is corrupt, the snapshot shows that too.
	if listed, err := records.ListPartitions(ctx, group); err == nil && listed != nil {
		return nil, nil //nolint:nilnil // The group has started.
	}

	seen, err := records.Read(ctx, group)
	if err != nil || !seen.IsNew() {
		return nil, err
	}

	return seen, nil
}

// Latest starts one group at the latest events, if it is new. It is safe for concurrent use.
type Latest struct {
	records *groups.Store
	group   tenure.Group
	hub     Hub
	applies func(partitionID string) bool
	log     *zap.Logger

	starting   *semaphore.Weighted // guards the following fields
	hasStarted bool

	// ends holds the last events that were looked up so far, by partition ID. A hub with many partitions may take longer
	// than a client waits, or exceed its quota of queries, so each attempt continues the previous one.
	ends map[string]tenure.Position

	passesEvents bool // one of those partitions was not empty
}

// NewLatest returns the start of a group, whose names must be folded. applies reports whether the program starts a
// partition at its latest event. The others get no checkpoint.
func NewLatest(
	records *groups.Store, group tenure.Group, hub Hub, applies func(partitionID string) bool, log *zap.Logger,
) *Latest {
	return &Latest{
		records: records, group: group, hub: hub, applies: applies, log: log,
		starting: semaphore.NewWeighted(1), ends: make(map[string]tenure.Position),
	}
}

// Start stores the checkpoints of all partitions in one transaction, unless the group has started. Call it before each
// claim, and claim nothing if it fails. Once it has succeeded, it sends no more requests. Only a new group needs the
// hub.
func (l *Latest) Start(ctx context.Context) error {
	if l.starting.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}

	defer l.starting.Release(1)

	for !l.hasStarted {
		err := l.tryStart(ctx)

		switch {
		case errors.Is(err, tenure.ErrCheckpointConflict):
			// Another process has written to the group, and has probably started it.
		case err == nil, errors.Is(err, groups.ErrOwned):
			// An owner without a checkpoint has started at a position that only it knows, and may not have handled all
			// events since. It is too late for the latest event then.
			l.hasStarted = true
			l.ends = nil
		default:
			return err
		}
	}

	return nil
}

func (l *Latest) tryStart(ctx context.Context) error {
	if isNew, err := IsNew(ctx, l.records, l.group); !isNew {
		return err
	}

	first, hubErr := l.lookUp(ctx)

	// Read the group again. If the hub has failed, another process may have had more luck meanwhile. And the transaction
	// fails after any write to the group, so its snapshot should be fresh.
	seen, err := readIfNew(ctx, l.records, l.group)
	switch {
	case seen == nil:
		return err
	case hubErr != nil:
		return fmt.Errorf("%w: %w", ErrHub, hubErr)
	}

	if err := l.records.Start(ctx, seen, first); err != nil {
		return err
	}

	// If the prefix is wrong, an import was forgotten, or etcd has lost its data, nothing else shows that.
	if l.passesEvents {
		l.log.Warn("group has no checkpoint, passing over any events before its start",
			zap.Stringer("group", l.group), zap.String("start", "after the latest event"),
			zap.String("remedy", "if it has run before, either its checkpoints were not imported (docs/migration.md), "+
				"its name or prefix has changed (docs/operations/rename-group.md), or etcd has lost its data "+
				"(docs/runbooks/etcd-lost.md)"))
	}

	return nil
}

// lookUp returns a checkpoint at the last event of each partition to which the start applies.
func (l *Latest) lookUp(ctx context.Context) ([]groups.PartitionRecords, error) {
	properties, err := l.hub.GetEventHubProperties(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("get its partitions: %w", err)
	}

	generation := record.HubGeneration(properties.CreatedOn)

	var first []groups.PartitionRecords
	for _, id := range properties.PartitionIDs {
		if !l.applies(id) {
			continue
		}

		if known, found := l.ends[id]; !found || known.Generation() != generation {
			end, err := l.hub.GetPartitionProperties(ctx, id, nil)
			if err != nil {
				return nil, fmt.Errorf("get the last event of partition %s: %w", id, err)
			}

			l.ends[id] = lastEvent(end).WithGeneration(generation)
			l.passesEvents = l.passesEvents || !end.IsEmpty
		}

		checkpoint := tenure.Checkpoint{Group: l.group, PartitionID: id, Position: l.ends[id]}
		first = append(first, groups.PartitionRecords{Checkpoint: checkpoint})
	}

	return first, nil
}

// lastEvent returns the position of a partition's last event. A partition whose events have all expired is empty, but
// still has that position.
func lastEvent(end azeventhubs.PartitionProperties) tenure.Position {
	if end.IsEmpty && (end.LastEnqueuedSequenceNumber < 0 || end.LastEnqueuedOffset == "") {
		return record.BeforeFirst()
	}

	return tenure.At(end.LastEnqueuedSequenceNumber).WithOffset(end.LastEnqueuedOffset)
}
