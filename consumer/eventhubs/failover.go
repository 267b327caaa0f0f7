package eventhubs

import (
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// This file detects a forced failover of a hub with geo-replication.
//
// Suppose that we have read event 99, but the new region has only the events up to 89, and gives the numbers from 90 on
// to new ones. The SDK silently reconnects after number 99, and would miss ten events. An offset also names its region,
// so a link that starts after the offset of 99 begins with the new event 90, which reveals the loss.

// isReplicated reports whether a position is in a hub with geo-replication, whose offsets are not plain numbers.
func isReplicated(at tenure.Position) bool { return strings.Contains(at.Offset(), ":") }

// mayHaveFailedOver reports whether the SDK may have reattached the link by sequence number in another region.
func (r *reader) mayHaveFailedOver() bool {
	return isReplicated(r.last) && r.link.connection.Client.Dialed().After(r.link.firstEventAt)
}

// checkFailover returns an error that pauses the partition if a link that has started after an offset begins with a
// sequence number that was already read.
func (r *reader) checkFailover(events []*azeventhubs.ReceivedEventData) error {
	areFirst := len(events) > 0 && !r.link.filter.HasPassed()
	if !areFirst || !isReplicated(r.last) {
		return nil
	}

	if first := events[0].SequenceNumber; first <= r.last.SequenceNumber() {
		return tenure.Permanent(&consumer.TruncatedError{Last: first - 1})
	}

	return nil
}
