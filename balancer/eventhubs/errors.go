package eventhubs

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/hubclient"
)

// Errors of a stream's readers. A consumer logs them, reports them to its OnEvent, and restarts the partition after a
// delay.
var (
	// ErrStartRefused means that Event Hubs rejects the partition's start position. The error says how to continue.
	ErrStartRefused = errors.New("event hubs rejects the start position")

	// ErrLinkStolen means that another reader of the consumer group has taken over the partition's link, or holds it with
	// a higher owner level. It is usually the partition's next owner, or an SDK processor in a mixed group. If this
	// consumer still owns the partition in etcd, the reader is another program, which needs a consumer group of its own.
	// It matches [consumer.ErrTakenOver].
	ErrLinkStolen = fmt.Errorf("%w's link", consumer.ErrTakenOver)

	// ErrNoConsumerGroup means that the consumer group does not exist. It ends the consumer's Run, unless the stream has
	// read events before. In that case the group was deleted, and the partitions wait until it exists again.
	ErrNoConsumerGroup = errors.New("the event hub has no such consumer group")

	// ErrUnauthorized means that Event Hubs rejects the key, SAS token or identity, or that it lacks the permission to
	// read. The error says which, and how to fix it.
	ErrUnauthorized = hubclient.ErrUnauthorized

	// ErrUndecodable is the Err of an event that cannot be decoded, even with unsupported types as text. The event's Body
	// is then the raw AMQP message. See [Options].SkipUndecodable.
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

// isUnreachable reports whether the connection to Event Hubs failed. If its host is unknown, the namespace is probably
// wrong.
func isUnreachable(err error) bool {
	if host, ok := errors.AsType[*net.DNSError](err); ok && host.IsNotFound {
		return false
	}
	sdk, ok := errors.AsType[*azeventhubs.Error](err)
	_, isNet := errors.AsType[*net.OpError](err) // The SDK returns some errors as they are.
	return isNet || ok && sdk.Code == azeventhubs.ErrorCodeConnectionLost
}

func isStartRefused(err error) bool { return strings.Contains(err.Error(), conditionArgument) }

func isCutOff(err error) bool {
	sdk, ok := errors.AsType[*azeventhubs.Error](err)
	return ok && sdk.Code == azeventhubs.ErrorCodeOwnershipLost || strings.Contains(err.Error(), conditionStolen)
}

// isForeignOffset reports whether the offset is from before geo-replication was enabled for the namespace.
func isForeignOffset(err error) bool { return strings.Contains(err.Error(), conditionGeoOffset) }
