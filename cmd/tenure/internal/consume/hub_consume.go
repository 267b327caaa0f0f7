package consume

import (
	"context"
	"errors"

	azlog "github.com/Azure/azure-sdk-for-go/sdk/azcore/log"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/eventhubs"
)

// maxHubBatch is how many events of a partition are printed at a time, and prefetched. The pipe's reader has to read
// each batch before the next one is printed. That takes a moment even for a small batch.
const maxHubBatch = 2000

// Consume implements [Stream].
func (c *Client) Consume(ctx context.Context, config Config) error {
	sdk := c.log.Named("sdk")
	azlog.SetListener(func(event azlog.Event, message string) { // The SDK has one listener per process.
		sdk.Debug(message, zap.String("event", string(event)))
	})
	err := c.Check(ctx)
	for ; isAway(err) && ctx.Err() == nil; err = c.Check(ctx) {
		c.log.Warn("event hubs cannot be reached (will retry)", zap.Error(err))
	}
	switch {
	case ctx.Err() != nil:
		return nil //nolint:nilerr // The program ends.
	case err != nil:
		return err
	}
	return config.guarded(ctx, c.Group(), func(ctx context.Context, g *guard) error {
		return c.printEvents(ctx, config, g)
	})
}

func (c *Client) printEvents(ctx context.Context, config Config, g *guard) error {
	return config.consume(ctx, func(out *output) (*balancer.Member, func(context.Context) error, error) {
		handle := func(ctx context.Context, owned eventhubs.Partition, received []*azeventhubs.ReceivedEventData) error {
			// When this function returns nil, the consumer may checkpoint the events.
			return out.printEvents(ctx, len(received), func(i int) *event { return hubEvent(owned.ID(), received[i]) })
		}
		options := config.Options
		options.StartPositions.Default, options.BatchSize, options.Prefetch = c.from, maxHubBatch, maxHubBatch
		// A process that is refused from the start ends. One that has worked waits, because the other reader may leave.
		refused, refuse := context.WithCancelCause(context.Background())
		options.Balancer.Hooks.Failed = func(e balancer.Event) {
			if errors.Is(e.Err, eventhubs.ErrLinkStolen) && out.events.Load() == 0 && g.omitsOwnerLevel() && g.isAlone() {
				refuse(c.inUse(e.Partition, "That program is not in this group under this --prefix. Use a consumer group of "+
					"your own.\n  To only look at events, use: tenure peek. To disconnect that program, add --exclusive."))
			}
		}
		consumer, err := eventhubs.NewConsumer(config.Store, c.Client, handle, &options)
		if err != nil {
			return nil, nil, err
		}
		return consumer.Member(), func(ctx context.Context) error {
			running, end := context.WithCancel(ctx)
			defer end()
			defer context.AfterFunc(refused, end)()
			err := explainEnd(consumer.Run(running))
			return errors.Join(context.Cause(refused), err)
		}, nil
	})
}
