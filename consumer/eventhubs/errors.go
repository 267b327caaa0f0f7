package eventhubs

import (
	"errors"
	"net"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/internal/hubclient"
)

// Errors returned by a stream's readers. A consumer logs them, reports them to its OnEvent, and restarts the partition
// after a delay.
var (
	// ErrStartRefused means that Event Hubs rejected the partition's start position. The error text includes a remedy.
	ErrStartRefused = errors.New("event hubs rejects the start position")

	// ErrNoConsumerGroup means that the consumer group does not exist. It makes the consumer's Run return, unless the
	// stream has already read events. In that case the group was deleted, and the partitions wait until it is
	// recreated.
	ErrNoConsumerGroup = errors.New("the event hub has no such consumer group")

	// ErrUnauthorized means that Event Hubs rejected the key, SAS token or identity, or that it has no permission to
	// read. The error text names the credentials and a remedy.
	ErrUnauthorized = hubclient.ErrUnauthorized

	// ErrUndecodable is the Err of an event that cannot be decoded, even after unsupported types are converted to text.
	// The event's Body is then the raw AMQP message. See [Options].SkipUndecodable.
	ErrUndecodable = errors.New("an event cannot be decoded")
)

var (
	errRecreated = errors.New("the event hub was deleted and recreated")
	errSilent    = errors.New("the link is open but delivers no events, although the event hub has more")
)

// AMQP error conditions that the SDK does not distinguish from a lost connection. Its error type has no Unwrap method
// (azeventhubs 2.0.2), so they can only be found in the text.
const (
	conditionArgument  = "com.microsoft:argument-error"
	conditionBusy      = "com.microsoft:server-busy"
	conditionLimit     = "amqp:resource-limit-exceeded"
	conditionNotFound  = "amqp:not-found"
	conditionStolen    = "amqp:link:stolen"
	conditionGeoOffset = "com.microsoft:georeplication:invalid-offset"
)

func isNotFound(err error) bool { return strings.Contains(err.Error(), conditionNotFound) }

// remedy returns what to do about a link that keeps failing, or "" if reopening it is enough.
func remedy(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, conditionBusy):
		return "Event Hubs throttles this namespace: add throughput units, or wait"
	case strings.Contains(text, conditionLimit):
		return "the consumer group has the maximum number of readers: use other consumer groups for other programs"
	}

	return ""
}

// isUnreachable reports whether the connection to Event Hubs failed. An unknown host does not count, because it
// probably means that the namespace is wrong.
func isUnreachable(err error) bool {
	if host, ok := errors.AsType[*net.DNSError](err); ok && host.IsNotFound {
		return false
	}

	// The SDK returns some network errors unwrapped.
	_, isNet := errors.AsType[*net.OpError](err)
	return isNet || hasCode(err, azeventhubs.ErrorCodeConnectionLost)
}

func isStartRejected(err error) bool { return strings.Contains(err.Error(), conditionArgument) }

func isLinkStolen(err error) bool {
	return hasCode(err, azeventhubs.ErrorCodeOwnershipLost) || strings.Contains(err.Error(), conditionStolen)
}

func hasCode(err error, code azeventhubs.ErrorCode) bool {
	sdkErr, ok := errors.AsType[*azeventhubs.Error](err)
	return ok && sdkErr.Code == code
}

// isForeignOffset reports whether the offset is from before geo-replication was enabled for the namespace.
func isForeignOffset(err error) bool { return strings.Contains(err.Error(), conditionGeoOffset) }
