// A consumer with the SDK for Go, as described in ../../doc.go. An argument selects a variation from usages.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
)

// consumer is the state of the program. A usage may change it before the Processor starts.
type consumer struct {
	hub       *azeventhubs.ConsumerClient
	store     azeventhubs.CheckpointStore
	batchSize int
	maxWait   time.Duration // for a batch
	handle    func(context.Context, *azeventhubs.ProcessorPartitionClient, events) error
}

type events = []*azeventhubs.ReceivedEventData

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	report(map[string]any{"kind": "started", "pid": os.Getpid()})

	storage, namespace := os.Getenv("AZURE_STORAGE_CONNECTION_STRING"), os.Getenv("EVENTHUB_CONNECTION_STRING")
	blobs := must(container.NewClientFromConnectionString(storage, "checkpoints", nil))
	c := &consumer{
		hub:       must(azeventhubs.NewConsumerClientFromConnectionString(namespace, "", "$Default", nil)),
		store:     must(checkpoints.NewBlobStore(blobs, nil)),
		batchSize: 1,
		maxWait:   time.Minute,
		handle:    handle,
	}
	if len(os.Args) > 1 {
		usages[os.Args[1]](ctx, c)
	}

	options := &azeventhubs.ProcessorOptions{
		UpdateInterval:              seconds("INTERVAL"),
		PartitionExpirationDuration: seconds("EXPIRATION"),
	}
	if os.Getenv("START") == "earliest" {
		options.StartPositions.Default.Earliest = new(true)
	}
	processor := must(azeventhubs.NewProcessor(c.hub, c.store, options))

	var readers sync.WaitGroup
	readers.Go(func() {
		for p := processor.NextPartitionClient(ctx); p != nil; p = processor.NextPartitionClient(ctx) {
			readers.Go(func() { log.Printf("partition %s: %v", p.PartitionID(), c.read(ctx, p)) })
		}
	})
	if err := processor.Run(ctx); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
	readers.Wait()
}

func (c *consumer) read(ctx context.Context, p *azeventhubs.ProcessorPartitionClient) error {
	report(map[string]any{"kind": "opened", "partition": p.PartitionID()})
	defer report(map[string]any{"kind": "closed", "partition": p.PartitionID()})
	defer p.Close(context.WithoutCancel(ctx))

	for {
		receiving, cancel := context.WithTimeout(ctx, c.maxWait)
		batch, err := p.ReceiveEvents(receiving, c.batchSize, nil)
		cancel()
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if len(batch) == 0 {
			continue
		}
		if err := c.handle(ctx, p, batch); err != nil {
			return err
		}
	}
}

// handle reports a batch of events, and writes the checkpoint of the last one.
func handle(ctx context.Context, p *azeventhubs.ProcessorPartitionClient, batch events) error {
	for _, event := range batch {
		reportEvent("handled", p.PartitionID(), event.SequenceNumber)
	}

	last := batch[len(batch)-1]
	if isHeld() {
		reportEvent("holding", p.PartitionID(), last.SequenceNumber)
		for isHeld() {
			// The test releases the handler by deleting a file, which sends no signal.
			time.Sleep(20 * time.Millisecond)
		}
	}

	err := p.UpdateCheckpoint(ctx, last, nil)
	reportCheckpoint(p.PartitionID(), last.SequenceNumber, err)
	return err
}

func seconds(variable string) time.Duration {
	return time.Duration(must(strconv.Atoi(os.Getenv(variable)))) * time.Second
}

func isHeld() bool {
	_, err := os.Stat(os.Getenv("HOLD"))
	return err == nil
}

func reportCheckpoint(partition string, n int64, err error) {
	if err == nil {
		reportEvent("checkpointed", partition, n)
		return
	}

	status := 0
	if response, ok := errors.AsType[*azcore.ResponseError](err); ok {
		status = response.StatusCode
	}
	report(map[string]any{"kind": "rejected", "partition": partition, "n": n, "status": status})
}

func reportEvent(kind, partition string, n int64) {
	report(map[string]any{"kind": kind, "partition": partition, "n": n})
}

func report(line map[string]any) {
	must(os.Stdout.Write(append(must(json.Marshal(line)), '\n')))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
