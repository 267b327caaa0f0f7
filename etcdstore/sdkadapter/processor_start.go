package sdkadapter

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstart"
)

// startingStore is an adapter that starts a new group before the Processor's first round. NewProcessor cannot do that,
// because the SDK's client does not reveal its consumer group.
type startingStore struct {
	*Adapter

	records *groups.Store
	hub     sdkstart.Hub
	starts  azeventhubs.StartPositions // as the program has given them

	creating sync.Once
	latest   *sdkstart.Latest
}

func newStartingStore(
	adapter *Adapter, records *groups.Store, hub sdkstart.Hub, starts azeventhubs.StartPositions,
) *startingStore {
	starts.PerPartition = maps.Clone(starts.PerPartition)
	return &startingStore{Adapter: adapter, records: records, hub: hub, starts: starts}
}

// ListOwnership is the first call of each round.
func (s *startingStore) ListOwnership(
	ctx context.Context, namespace, hub, consumerGroup string, options *azeventhubs.ListOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	s.creating.Do(func() {
		group := record.FoldGroup(tenure.Group{Namespace: namespace, Stream: hub, Name: consumerGroup})
		s.latest = sdkstart.NewLatest(s.records, group, s.hub, s.startsAtLatest)
	})

	if err := s.latest.Start(ctx); err != nil {
		return nil, fmt.Errorf("store the start of a new consumer group: %w", err)
	}

	return s.Adapter.ListOwnership(ctx, namespace, hub, consumerGroup, options)
}

func (s *startingStore) startsAtLatest(partitionID string) bool {
	if start, found := s.starts.PerPartition[partitionID]; found {
		return isLatest(start)
	}

	return isLatest(s.starts.Default)
}

// withoutLatest returns the positions with the first event in place of the latest. Once the group has started, they
// apply only to partitions that it did not start with.
func withoutLatest(starts azeventhubs.StartPositions) azeventhubs.StartPositions {
	replace := func(start azeventhubs.StartPosition) azeventhubs.StartPosition {
		if isLatest(start) {
			return azeventhubs.StartPosition{Earliest: new(true)}
		}

		return start
	}

	replaced := azeventhubs.StartPositions{
		Default:      replace(starts.Default),
		PerPartition: make(map[string]azeventhubs.StartPosition),
	}

	for id, start := range starts.PerPartition {
		replaced.PerPartition[id] = replace(start)
	}

	return replaced
}

// isLatest reports whether a position means the latest event, as it does if it is empty.
func isLatest(start azeventhubs.StartPosition) bool {
	isEarliest := start.Earliest != nil && *start.Earliest
	hasOffset := start.Offset != nil && *start.Offset != "@latest"

	return !isEarliest && !hasOffset && start.SequenceNumber == nil && start.EnqueuedTime == nil
}
