package consume

import (
	"context"
	"strconv"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// This file finds the offsets that belong to the sequence numbers of a hub.

// Complete fills in a checkpoint's generation and offset if they are missing. The Processors of most SDKs need the
// offset to resume. A checkpoint of an earlier hub is returned unchanged. That includes one past the partition's end.
func (c *Client) Complete(ctx context.Context, at tenure.Checkpoint) (tenure.Checkpoint, error) {
	isComplete := at.Position.Generation() != "" && at.Position.Offset() != ""
	if isComplete || c.isOfAnotherHub(at.Position) {
		return at, nil
	}

	properties, err := c.recentProperties(ctx, at.PartitionID)
	if err != nil {
		return at, err
	}

	number := record.NullableNumber(at.Position)
	if number != nil && *number > properties.LastEnqueuedSequenceNumber {
		return at, nil
	}

	at.Position = at.Position.WithGeneration(c.Generation())
	if at.Position.Offset() != "" {
		return at, nil
	}

	offset, err := c.offsetOf(ctx, at.PartitionID, properties, *number)
	at.Position = at.Position.WithOffset(offset)

	return at, err
}

// Contradicts implements [Stream].
func (c *Client) Contradicts(ctx context.Context, at tenure.Checkpoint) (bool, error) {
	number := at.Position.SequenceNumber()
	offset := at.Position.Offset()

	// Clients store placeholders for what they do not know, and the number 0 with offset -1 before the first event.
	isPlaceholder := number < -1 || (number == 0 && offset == record.BeforeFirst().Offset())
	if isPlaceholder || c.isOfAnotherHub(at.Position) || c.predatesHub(at) {
		return false, nil
	}

	properties, err := c.recentProperties(ctx, at.PartitionID)
	if err != nil || properties.IsEmpty {
		return false, err
	}

	switch {
	case number > properties.LastEnqueuedSequenceNumber:
		// Without a generation, this is what a checkpoint of an earlier hub looks like.
		return at.Position.Generation() != "" && isAtOrBefore(offset, properties.LastEnqueuedOffset), nil

	case number < properties.BeginningSequenceNumber:
		// The event has expired, so the offset's event must have too.
		if offset == record.BeforeFirst().Offset() {
			return false, nil
		}

		first, err := c.offsetOf(ctx, at.PartitionID, properties, properties.BeginningSequenceNumber)
		return isAtOrBefore(first, offset), err
	}

	// Geo-replication gives old events new offsets, which are not integers. The old ones then prove nothing.
	actual, err := c.offsetOf(ctx, at.PartitionID, properties, number)
	isComparable := actual != "" && isInteger(actual) == isInteger(offset)
	isKnown := record.CleanPosition(at.Position).Offset() != ""

	return isComparable && isKnown && actual != offset, err
}

func (c *Client) isOfAnotherHub(at tenure.Position) bool {
	return at.Generation() != "" && at.Generation() != c.Generation()
}

// predatesHub reports whether a checkpoint without a generation was written before the hub was created.
func (c *Client) predatesHub(at tenure.Checkpoint) bool {
	if at.Position.Generation() != "" || at.LastModifiedTime.IsZero() {
		return false
	}

	created, err := time.Parse(time.RFC3339Nano, c.Generation())
	return err == nil && at.LastModifiedTime.Before(created)
}

// recentProperties returns a partition's properties. The steps of a command share one query.
func (c *Client) recentProperties(ctx context.Context, partition string) (azeventhubs.PartitionProperties, error) {
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := c.PartitionProperties(ctx, partition, time.Now().Add(-hubTimeout))
	if err != nil {
		return properties, c.explain(err)
	}

	return properties, nil
}

// offsetOf returns the offset at which to resume after an event that is not past the end. It returns "" if a compacted
// hub has removed the event.
func (c *Client) offsetOf(
	ctx context.Context, partition string, properties azeventhubs.PartitionProperties, number int64,
) (string, error) {
	start := azeventhubs.StartPosition{SequenceNumber: &number, Inclusive: true}

	switch {
	case number < properties.BeginningSequenceNumber:
		// The event has expired. Resume at the oldest retained one.
		return record.BeforeFirst().Offset(), nil
	case number == properties.LastEnqueuedSequenceNumber:
		return properties.LastEnqueuedOffset, nil
	case number == properties.BeginningSequenceNumber:
		// A link at the number of the first event may begin with older ones, which have expired.
		start = azeventhubs.StartPosition{Earliest: new(true)}
	}

	event, err := c.receiveOne(ctx, partition, start)
	if err != nil || event.SequenceNumber != number {
		return "", err
	}

	return event.Offset, nil
}

// isAtOrBefore reports whether the offset a is known not to come after b. Only integers have an order.
func isAtOrBefore(a, b string) bool {
	x, errA := strconv.ParseInt(a, 10, 64)
	y, errB := strconv.ParseInt(b, 10, 64)

	return a == b || (errA == nil && errB == nil && x <= y)
}

func isInteger(offset string) bool {
	_, err := strconv.ParseInt(offset, 10, 64)
	return err == nil
}
