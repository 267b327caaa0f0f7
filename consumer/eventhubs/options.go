package eventhubs

import (
	"cmp"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/validate"
)

// defaultSilenceLimit is the interval at which members poll the lag, so that both share a query.
const defaultSilenceLimit = 30 * time.Second

// Options configures a [Stream].
type Options struct {
	// StartPositions are the start positions of partitions without a checkpoint. Partitions that are added to the hub
	// later never start at the latest event.
	//
	// Defaults to the earliest event that Event Hubs still retains. The SDK's Processor starts at the latest one.
	StartPositions azeventhubs.StartPositions

	// Key returns an event's ordering key for the consumer's Concurrency, such as a customer ID from its body. It must
	// always return the same key for the same event. "" means no key.
	//
	// The events of one key are handled one at a time, so a key that has most of a partition's events, such as a chatty
	// device, gains nothing from Concurrency. Return "" if their order does not matter.
	//
	// Events without a key are handled concurrently, in any order. That includes those of JavaScript's buffered producer
	// (@azure/event-hubs 6.0.4), which selects the partition by the key, but does not send it.
	//
	// Defaults to the event's partition key, or else the key of its Kafka producer, or else its IoT Hub device.
	Key func(event *azeventhubs.ReceivedEventData) string

	// SkipUndecodable makes [ErrUndecodable] permanent, so that the consumer skips such events immediately.
	//
	// Defaults to false: they fail like any other event, and block their partition unless the consumer has SkipAfter.
	SkipUndecodable bool

	// SilenceLimit is how long a link may deliver no events before its reader asks Event Hubs whether the partition has
	// more. If it does, and the link stays silent for another SilenceLimit, the reader fails and is reopened.
	//
	// Defaults to 30 s.
	SilenceLimit time.Duration

	// Client configures the SDK's client. Its RetryOptions default to three retries within 3 s, because the consumer keeps
	// retrying and reports the reason. For WebSockets, see [DialWebSocket].
	//
	// Defaults to the SDK's defaults.
	Client azeventhubs.ConsumerClientOptions
}

// withDefaults returns the options with defaults filled in, and an error for each invalid one.
func (o Options) withDefaults(client *hubclient.Client) (Options, error) {
	problems := new(validate.Problems)
	problems.At("Options").Check(o.SilenceLimit >= 0, "SilenceLimit", o.SilenceLimit, "0 or more")
	hublink.CheckStarts(client.SDK(), o.StartPositions, "Options.StartPositions", problems)

	o.SilenceLimit = cmp.Or(o.SilenceLimit, defaultSilenceLimit)
	return o, problems.Err()
}
