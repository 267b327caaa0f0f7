package consume

import (
	"context"
	"sync"
	"time"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
)

// maxBatch is how many events of a partition are printed at a time. The pipe's reader must read each
// batch before the next one is printed, and that round trip has a fixed cost even for a small batch.
const maxBatch = 1000

// newPrinter returns a consumer that prints the events of a stream.
func newPrinter[T any](
	config Config, stream consumer.Stream[T], out *output, format func(partition string, value T) *event,
) (*consumer.Consumer, error) {
	sizes := &batchSizes{limit: min(config.DrainTimeout/3, config.CheckpointInterval)}

	// When this function returns nil, the consumer may checkpoint the events.
	handle := func(ctx context.Context, events []consumer.Event[T]) error {
		partition := events[0].Partition.ID
		began := time.Now()
		err := out.printEvents(ctx, len(events), func(i int) *event { return format(partition, events[i].Value) })
		sizes.took(partition, len(events), time.Since(began))
		return err
	}

	options := config.Options
	options.ReadAhead = 2 * maxBatch
	options.Store = config.Store
	options.Driver = &driver.Config{
		Command: commandName, BatchLimit: sizes.of, BeforeCheckpoint: out.w.Sync, OnRemaining: config.OnRemaining,
	}

	// Without any wait, a stream would hold an event back in the hope of a larger batch.
	handler := consumer.Batch(min(maxBatch, options.CheckpointCount), time.Nanosecond, handle)

	return consumer.New(config.Store.Session().Client, stream, handler, &options)
}

// batchSizes keeps each partition's batches small enough that the pipe's reader consumes one well within the drain
// timeout. Otherwise a planned move would repeat a batch. No checkpoint lies inside a batch, so it must not take longer
// than the checkpoint interval either.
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
