package compare_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
)

// processorEnv makes the test binary a process that reads a hub. Its value is a [processorProgram] in JSON.
const processorEnv = "TENURE_BENCH_PROCESSOR"

const (
	processorBatch = 100 // events at most
	processorWait  = 100 * time.Millisecond
)

// contender is Tenure's Processor, or the SDK's with one of its strategies.
type contender string

const (
	onTenure    contender = "Tenure"
	sdkBalanced           = contender(azeventhubs.ProcessorStrategyBalanced)
	sdkGreedy             = contender(azeventhubs.ProcessorStrategyGreedy)
)

// processorProgram configures a process. It is the same program for all contenders.
type processorProgram struct {
	Contender contender
	Name      string // of the process, which the hub shows for its links
	Hub       string // connection string
	Group     string

	Work            time.Duration // for each event
	SkipCheckpoints bool

	// Only the SDK's Processor uses these. Tenure's finds etcd in the environment.
	Storage string        // connection string
	Round   time.Duration // sdkRound, except in a quick run
}

// anyProcessor and anyPartitionClient are what the SDK's types and Tenure's have in common.
type (
	anyProcessor[C anyPartitionClient] interface {
		Run(ctx context.Context) error
		NextPartitionClient(ctx context.Context) C
	}

	anyPartitionClient interface {
		comparable
		PartitionID() string
		ReceiveEvents(ctx context.Context, count int, options *azeventhubs.ReceiveEventsOptions) (
			[]*azeventhubs.ReceivedEventData, error)
		UpdateCheckpoint(ctx context.Context, event *azeventhubs.ReceivedEventData,
			options *azeventhubs.UpdateCheckpointOptions) error
		Close(ctx context.Context) error
	}
)

// runProcessorProgram prints a line for each batch until it gets SIGTERM.
func runProcessorProgram(spec string) error {
	var p processorProgram
	if err := json.Unmarshal([]byte(spec), &p); err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	client, err := azeventhubs.NewConsumerClientFromConnectionString(p.Hub, "", p.Group,
		&azeventhubs.ConsumerClientOptions{InstanceID: p.Name})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close(context.Background()) }()

	options := azeventhubs.ProcessorOptions{StartPositions: azeventhubs.StartPositions{Default: atFirst}}
	if p.Contender == onTenure {
		return p.runOnEtcd(ctx, client, options)
	}
	return p.runOnBlobs(ctx, client, options)
}

func (p processorProgram) runOnEtcd(
	ctx context.Context, client *azeventhubs.ConsumerClient, options azeventhubs.ProcessorOptions,
) error {
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	processor, err := sdkadapter.NewProcessor(ctx, etcd, client, &sdkadapter.Options{Processor: &options})
	if err != nil {
		return err
	}

	// This Run waits for the readers by itself, so the signal may cancel it.
	return errors.Join(readAll(ctx, ctx, p, processor), processor.Close(ctx))
}

func (p processorProgram) runOnBlobs(
	ctx context.Context, client *azeventhubs.ConsumerClient, options azeventhubs.ProcessorOptions,
) error {
	store, err := newBlobStore(p.Storage)
	if err != nil {
		return err
	}

	options.LoadBalancingStrategy = azeventhubs.ProcessorStrategy(p.Contender)
	options.UpdateInterval = p.Round
	options.PartitionExpirationDuration = 6 * p.Round // as with the defaults

	processor, err := azeventhubs.NewProcessor(client, store, &options)
	if err != nil {
		return err
	}

	// This Run gives up its partitions as soon as it is canceled. If the signal did that, the next owner could start
	// before our last checkpoints, and repeat those batches.
	return readAll(ctx, context.WithoutCancel(ctx), p, processor)
}

// readAll reads until ctx is canceled. It cancels Run with running, or else after the last reader has returned.
func readAll[C anyPartitionClient](
	ctx, running context.Context, p processorProgram, processor anyProcessor[C],
) error {
	running, stopRunning := context.WithCancel(running)
	result := make(chan error, 1)
	go func() { result <- processor.Run(running) }()

	var readers sync.WaitGroup
	for partition := range nextPartitions(ctx, processor) {
		readers.Go(func() {
			defer func() { _ = partition.Close(context.Background()) }() // The link may be gone already.

			err := readBatches(ctx, p, partition)
			failure, isOfSDK := errors.AsType[*azeventhubs.Error](err)
			hasMoved := isOfSDK && failure.Code == azeventhubs.ErrorCodeOwnershipLost
			if !hasMoved && ctx.Err() == nil {
				log.Printf("%s, partition %s: %v", p.Name, partition.PartitionID(), err)
			}
		})
	}

	readers.Wait()
	stopRunning()
	return <-result
}

// readBatches handles and checkpoints batches until ctx is canceled or a call fails.
func readBatches[C anyPartitionClient](ctx context.Context, p processorProgram, partition C) error {
	for ctx.Err() == nil {
		waiting, cancel := context.WithTimeout(ctx, processorWait)
		events, err := partition.ReceiveEvents(waiting, processorBatch, nil)
		cancel()
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if len(events) == 0 {
			continue
		}

		p.printBatch(partition.PartitionID(), events)
		time.Sleep(time.Duration(len(events)) * p.Work)
		if p.SkipCheckpoints {
			continue
		}

		// SIGTERM must not cancel the checkpoint, or the next owner repeats the batch.
		if err := partition.UpdateCheckpoint(context.WithoutCancel(ctx), events[len(events)-1], nil); err != nil {
			return err
		}
	}
	return nil
}

// printBatch prints a line for each run of consecutive events, so that a gap within a batch is noticed too. A line for
// each event would cost about as much as reading it.
func (p processorProgram) printBatch(partition string, events []*azeventhubs.ReceivedEventData) {
	for len(events) > 0 {
		first := events[0].SequenceNumber
		count := 1
		for count < len(events) && events[count].SequenceNumber == first+int64(count) {
			count++
		}

		fmt.Println(p.Name, partition, first, count, time.Now().UnixNano())
		events = events[count:]
	}
}

// parseBatch parses a line of printBatch.
func parseBatch(line string) (handledBatch, error) {
	var b handledBatch
	var nanoseconds int64
	if _, err := fmt.Sscan(line, &b.process, &b.partition, &b.first, &b.count, &nanoseconds); err != nil {
		return b, fmt.Errorf("a process printed %q: %w", line, err)
	}

	b.at = time.Unix(0, nanoseconds)
	return b, nil
}
