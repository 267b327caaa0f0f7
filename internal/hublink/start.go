package hublink

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// StartAfter returns the start position for the events after at, which must not be zero. Like the SDK's Processor, it
// prefers the offset to the sequence number.
func StartAfter(at tenure.Position) azeventhubs.StartPosition {
	// The SDK puts the offset between apostrophes in the link's filter, without escaping. Event Hubs issues no such
	// offset, but any client that can write the prefix may have stored it.
	offset := at.Offset()
	if offset != "" && offset != record.BeforeFirst().Offset() && !strings.Contains(offset, "'") {
		return azeventhubs.StartPosition{Offset: &offset}
	}

	return AfterNumber(at.SequenceNumber())
}

// AfterNumber returns the start position for the events after a sequence number. If that event has expired,
// Event Hubs begins at the first one that it retains.
func AfterNumber(sequenceNumber int64) azeventhubs.StartPosition {
	if sequenceNumber < 0 {
		return azeventhubs.StartPosition{Earliest: new(true)}
	}

	return azeventhubs.StartPosition{SequenceNumber: &sequenceNumber}
}

// ConfiguredStart returns the start position of a partition without a checkpoint, by default the earliest event.
//
// Event Hubs rejects the position of a future event: "at sequence number 0" would fail while the partition is empty. So
// an inclusive position is expressed as the one after the preceding event.
func ConfiguredStart(starts azeventhubs.StartPositions, partition string) azeventhubs.StartPosition {
	start := given(starts, partition)
	isFirstOffset := start.Offset != nil && *start.Offset == "0"

	switch {
	case start.Inclusive && start.SequenceNumber != nil:
		return AfterNumber(*start.SequenceNumber - 1)
	case start.Inclusive && isFirstOffset:
		return azeventhubs.StartPosition{Earliest: new(true)}
	case !IsStated(starts, partition):
		return azeventhubs.StartPosition{Earliest: new(true)}
	}

	return start
}

// IsStated reports whether a program has chosen the start of a partition. Otherwise the SDK takes the latest event.
func IsStated(starts azeventhubs.StartPositions, partition string) bool {
	start := given(starts, partition)
	namesEvent := start.Offset != nil || start.SequenceNumber != nil || start.EnqueuedTime != nil

	return namesEvent || IsLatest(start) || IsEarliest(start)
}

func given(starts azeventhubs.StartPositions, partition string) azeventhubs.StartPosition {
	if start, found := starts.PerPartition[partition]; found {
		return start
	}

	return starts.Default
}

// CheckStarts adds a problem for each position that the SDK rejects. field names starts.
func CheckStarts(
	sdk *azeventhubs.ConsumerClient, starts azeventhubs.StartPositions, field string, problems *validate.Problems,
) {
	// The SDK validates a start position when it creates a partition client, which does not connect.
	check := func(name string, start azeventhubs.StartPosition) {
		if _, err := sdk.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{StartPosition: start}); err != nil {
			problems.At(field).Add(name, Describe(start), "one position: "+err.Error())
		}
	}

	check("Default", starts.Default)
	for id, start := range starts.PerPartition {
		check("PerPartition["+strconv.Quote(id)+"]", start)
	}
}

// IsLatest reports whether the position is the latest event, and so depends on when it is resolved.
func IsLatest(start azeventhubs.StartPosition) bool { return isSet(start.Latest) }

// IsEarliest reports whether the position is before the first event that the partition retains.
func IsEarliest(start azeventhubs.StartPosition) bool { return isSet(start.Earliest) }

func isSet(flag *bool) bool { return flag != nil && *flag }

// Describe formats a start position for logs and errors.
func Describe(start azeventhubs.StartPosition) string {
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

	if IsLatest(start) {
		words = append(words, "after the latest event")
	}

	if IsEarliest(start) || len(words) == 0 {
		words = append(words, "at the earliest event")
	}

	return strings.Join(words, " and ")
}

// IsAfterLastEvent reports whether a link would get none of the events that a partition has, and all later ones unless
// it starts at a time in the future.
func IsAfterLastEvent(start azeventhubs.StartPosition, partition azeventhubs.PartitionProperties) bool {
	switch {
	case start.EnqueuedTime != nil:
		// Event Hubs compares milliseconds.
		order := partition.LastEnqueuedOn.Compare(start.EnqueuedTime.Truncate(time.Millisecond))
		return partition.IsEmpty || order < 0 || (order == 0 && !start.Inclusive)
	case IsEarliest(start):
		return partition.IsEmpty
	case start.Offset != nil && partition.IsEmpty:
		return !isLaterOffset(*start.Offset, partition.LastEnqueuedOffset)
	case start.Inclusive:
		return false
	case start.Offset != nil:
		return *start.Offset == partition.LastEnqueuedOffset
	case start.SequenceNumber != nil:
		last := partition.LastEnqueuedSequenceNumber
		return *start.SequenceNumber == last || (partition.IsEmpty && *start.SequenceNumber < last)
	}

	return false
}

// isLaterOffset reports whether a is known to follow b. With geo-replication, offsets are not numbers.
func isLaterOffset(a, b string) bool {
	first, firstErr := strconv.ParseInt(a, 10, 64)
	second, secondErr := strconv.ParseInt(b, 10, 64)

	return firstErr == nil && secondErr == nil && first > second
}
