package consume

import (
	"context"
	"errors"
	"sync"
	"time"

	azlog "github.com/Azure/azure-sdk-for-go/sdk/azcore/log"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/balancer/eventhubs"
)

// maxHubBatch is how many events of a partition are prefetched and printed at a time. The pipe's reader must read each
// batch before the next one is printed, and that round trip has a fixed cost even for a small batch.
const maxHubBatch = 2000

// Consume implements [Stream].
func (c *Client) Consume(ctx context.Context, config Config) error {
	sdk := c.log.Named("sdk")

	// The SDK has one listener per process.
	azlog.SetListener(func(event azlog.Event, message string) {
		sdk.Debug(message, zap.String("event", string(event)))
	})

	err := c.Check(ctx)
	for isUnavailable(err) && ctx.Err() == nil {
		c.log.Warn("event hubs cannot be reached (will retry)", zap.Error(err))
		err = c.Check(ctx)
	}

	switch {
	case ctx.Err() != nil:
		return nil //nolint:nilerr // The program is shutting down.
	case err != nil:
		return err
	}

	return config.guarded(ctx, c.Group(), func(ctx context.Context, g *guard) error {
		return c.printEvents(ctx, config, g)
	})
}

func (c *Client) printEvents(ctx context.Context, config Config, g *guard) error {
	stream, err := c.OpenStream(eventhubs.Options{
		StartPositions:  azeventhubs.StartPositions{Default: c.from},
		SkipUndecodable: config.SkipUndecodable,
	})
	if err != nil {
		return err
	}
	defer stream.Close() //nolint:errcheck // It has only received.

	sizes := &batchSizes{limit: config.DrainTimeout / 3}
	running, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	err = config.consume(running, func(out *output) (Runner, error) {
		// When this function returns nil, the consumer may checkpoint the events.
		handle := func(ctx context.Context, events []eventhubs.Event) error {
			partition := events[0].Partition.ID
			began := time.Now()
			err := out.printEvents(ctx, len(events), func(i int) *event { return hubEvent(partition, events[i].Value) })
			sizes.took(partition, len(events), time.Since(began))
			return err
		}

		options := config.Options
		countEvent := config.OnEvent
		options.ReadAhead = maxHubBatch
		options.Driver = config.newDriver()
		options.Driver.BatchLimit = sizes.of
		options.OnEvent = func(e balancer.Event) {
			countEvent(e)

			// If our link is rejected before we have printed anything, and no reader that etcd knows of explains that, an
			// unrelated program uses the consumer group. So exit. A process that has printed events waits instead, because
			// the other reader may leave.
			isRejectedAtStart := errors.Is(e.Err, consumer.ErrTakenOver) && out.events.Load() == 0
			if isRejectedAtStart && g.omitsOwnerLevel() && g.isAlone() {
				abort(c.inUse(e.Partition, "That program is not in this group under this --prefix. Use a consumer group of "+
					"your own.\n  To only look at events, use: tenure peek. To disconnect that program, add --exclusive."))
			}
		}

		handler := consumer.Batch(min(maxHubBatch, options.CheckpointCount), 0, handle)

		return consumer.New(config.Store.Session().Client, guardedStream{Stream: stream, guard: g}, handler, &options)
	})

	if cause := context.Cause(running); errors.Is(cause, ErrLinkOwned) {
		return errors.Join(cause, explainExit(err))
	}

	return explainExit(err)
}

// guardedStream opens links without an owner level as long as [guard.omitsOwnerLevel] is true.
type guardedStream struct {
	*eventhubs.Stream

	guard *guard
}

func (s guardedStream) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[*azeventhubs.ReceivedEventData], error) {
	if s.guard.omitsOwnerLevel() {
		unfenced := *p
		unfenced.FencingToken = 0
		p = &unfenced
	}

	return s.Stream.Open(ctx, p, after)
}

// batchSizes keeps each partition's batches small enough that the pipe's reader consumes one well within the drain
// timeout. Otherwise a planned move would repeat a batch.
type batchSizes struct {
	limit time.Duration // for a batch
	sizes sync.Map      // int, by partition
}

// of returns a partition's batch size. It starts at one event, because the reader's speed is not known yet.
func (b *batchSizes) of(partition string) int {
	stored, _ := b.sizes.Load(partition)
	size, _ := stored.(int)
	return max(size, 1)
}

// took records the duration of a batch. The size grows in steps, because the first events may not be typical.
func (b *batchSizes) took(partition string, events int, took time.Duration) {
	fitsLimit := float64(events) * float64(b.limit) / float64(max(took, 1))
	size := int(min(fitsLimit, float64(4*events)))

	// A batch may be small only because few events had arrived. That is no reason to shrink the next one.
	if took <= b.limit {
		size = max(size, b.of(partition))
	}

	b.sizes.Store(partition, size)
}
