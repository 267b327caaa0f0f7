package hubclient

import (
	"context"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// lagHubAge is the maximum age of the hub's cached properties in Lag. A recreated hub can go unnoticed for that long.
const lagHubAge = time.Minute

// Lag returns the number of a partition's events after a position, see [LagAfter]. The client may belong to any
// consumer group.
func (c *Client) Lag(
	ctx context.Context, partition string, after tenure.Position, processed []seqset.Range,
) (int64, error) {
	properties, err := c.PartitionProperties(ctx, partition, time.Now())
	if err != nil || properties.IsEmpty {
		return 0, err
	}

	// Without a sequence number, all events count, so the generation does not matter.
	var generation string
	if after.HasSequenceNumber() {
		hub, err := c.HubProperties(ctx, time.Now().Add(-lagHubAge))
		if err != nil {
			return 0, err
		}

		generation = GenerationOf(hub)
	}

	return LagAfter(properties, generation, after, processed), nil
}

// LagAfter returns the number of a partition's events after a position, excluding processed and expired ones.
// generation is the hub's current generation. All events count if the position has no sequence number, or belongs to an
// earlier hub of the same name.
//
// Query Event Hubs after reading the position. Otherwise an owner may checkpoint a newer event in between, and the
// position would be past the partition's end, which [IsOfEarlierHub] takes for a recreated hub.
func LagAfter(
	partition azeventhubs.PartitionProperties, generation string, after tenure.Position, processed []seqset.Range,
) int64 {
	if partition.IsEmpty {
		return 0
	}

	before := partition.BeginningSequenceNumber - 1
	last := partition.LastEnqueuedSequenceNumber
	if !after.HasSequenceNumber() || IsOfEarlierHub(partition, generation, after) {
		return max(0, last-before)
	}

	// Events between the position and the beginning have expired.
	before = max(before, after.SequenceNumber())
	return max(0, last-before-seqset.Count(processed, before, last))
}

// IsOfEarlierHub reports whether a position is known to belong to an earlier hub of the same name. For a position
// without a generation, that is the case if it is past the partition's end.
func IsOfEarlierHub(partition azeventhubs.PartitionProperties, generation string, at tenure.Position) bool {
	if at.Generation() != "" {
		return at.Generation() != generation
	}

	return at.SequenceNumber() > partition.LastEnqueuedSequenceNumber
}
