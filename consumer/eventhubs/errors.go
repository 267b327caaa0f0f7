package eventhubs

import (
	"errors"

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
