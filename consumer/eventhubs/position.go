package eventhubs

import (
	"fmt"
	"strings"
	"time"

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

// startAfter returns the start position for the events after at, which must not be zero. Like the SDK's Processor, it
// prefers the offset to the sequence number.
func startAfter(at tenure.Position) azeventhubs.StartPosition {
	// The SDK puts the offset between apostrophes in the link's filter, without escaping. Event Hubs issues no such
	// offset, but any client that can write the prefix may have stored it.
	offset := at.Offset()
	if offset != "" && offset != record.BeforeFirst().Offset() && !strings.Contains(offset, "'") {
		return azeventhubs.StartPosition{Offset: &offset}
	}

	return afterNumber(at.SequenceNumber())
}

// afterNumber returns the start position for the events after a sequence number. If that event has expired,
// Event Hubs begins at the first one that it retains.
func afterNumber(sequenceNumber int64) azeventhubs.StartPosition {
	if sequenceNumber < 0 {
		return azeventhubs.StartPosition{Earliest: new(true)}
	}

	return azeventhubs.StartPosition{SequenceNumber: &sequenceNumber}
}

// configuredStart returns the start position of a partition without a checkpoint, by default the earliest event.
//
// Event Hubs rejects the position of a future event: "at sequence number 0" would fail while the partition is empty. So
// an inclusive position is expressed as the one after the preceding event.
func configuredStart(starts azeventhubs.StartPositions, partition string) azeventhubs.StartPosition {
	start, found := starts.PerPartition[partition]
	if !found {
		start = starts.Default
	}

	namesEvent := start.Offset != nil || start.SequenceNumber != nil || start.EnqueuedTime != nil
	isFirstOffset := start.Offset != nil && *start.Offset == "0"

	switch {
	case start.Inclusive && start.SequenceNumber != nil:
		return afterNumber(*start.SequenceNumber - 1)
	case start.Inclusive && isFirstOffset:
		return azeventhubs.StartPosition{Earliest: new(true)}
	case !namesEvent && !isLatest(start):
		return azeventhubs.StartPosition{Earliest: new(true)}
	}

	return start
}

// isLatest reports whether the position is the latest event, and so depends on when it is resolved.
func isLatest(start azeventhubs.StartPosition) bool { return isSet(start.Latest) }

func isSet(flag *bool) bool { return flag != nil && *flag }

// describe formats a start position for logs and errors.
func describe(start azeventhubs.StartPosition) string {
	var words []string
	say := func(format string, value any) { words = append(words, fmt.Sprintf(format, value)) }

	relation := "after"
	if start.Inclusive {
		relation = "at"
	}

	if start.Offset != nil {
		say(relation+" offset %s", *start.Offset)
	}

	if start.SequenceNumber != nil {
		say(relation+" sequence number %d", *start.SequenceNumber)
	}

	if start.EnqueuedTime != nil {
		say(relation+" %s", start.EnqueuedTime.Format(time.RFC3339Nano))
	}

	if isLatest(start) {
		words = append(words, "after the latest event")
	}

	if isSet(start.Earliest) || len(words) == 0 {
		words = append(words, "at the earliest event")
	}

	return strings.Join(words, " and ")
}
