package eventhubs

import (
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// withoutPlaceholders removes the placeholders that Event Hubs clients store for an unknown offset or sequence number,
// unless nothing would remain. lastExpired is the sequence number before the first event that the partition retains.
func withoutPlaceholders(at tenure.Position, lastExpired int64) tenure.Position {
	// Offset -1 means "before the first event". If a client has stored it with the number of an event that still
	// exists, resuming after that number would skip events, so CleanPosition drops the number. But if the number's event
	// has expired, as in the positions from beforeRetained, nothing is skipped. The number is then kept, or events that
	// were gone before the group started would be reported as expired.
	hasExpired := 0 <= at.SequenceNumber() && at.SequenceNumber() <= lastExpired
	if hasExpired && at.Offset() == record.BeforeFirst().Offset() {
		return at
	}

	if clean := record.CleanPosition(at); !clean.IsZero() {
		return clean
	}

	return at
}

// beforeRetained returns the position before the earliest event that a partition still has. It is stored as the first
// checkpoint, because an SDK's Processor that takes the partition over would otherwise start at the latest event. The
// offset is for those Processors. The sequence number keeps older events from being reported as expired.
func beforeRetained(partition azeventhubs.PartitionProperties) tenure.Position {
	last := max(partition.BeginningSequenceNumber, 0) - 1
	if partition.IsEmpty {
		last = max(partition.LastEnqueuedSequenceNumber, -1)
	}

	return tenure.At(last).WithOffset(record.BeforeFirst().Offset())
}
