// A consumer with the SDK for Go, as described in ../../doc.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	report(map[string]any{"kind": "started", "pid": os.Getpid()})
	storage, namespace := os.Getenv("AZURE_STORAGE_CONNECTION_STRING"), os.Getenv("EVENTHUB_CONNECTION_STRING")
	blobs := must(container.NewClientFromConnectionString(storage, "checkpoints", nil))
	hub := must(azeventhubs.NewConsumerClientFromConnectionString(namespace, "", "$Default", nil))
	options := &azeventhubs.ProcessorOptions{UpdateInterval: 2 * time.Second, PartitionExpirationDuration: time.Hour}
	if os.Getenv("START") == "earliest" {
		options.StartPositions.Default.Earliest = new(true)
	}
	processor := must(azeventhubs.NewProcessor(hub, must(checkpoints.NewBlobStore(blobs, nil)), options))

	var readers sync.WaitGroup
	readers.Go(func() {
		for p := processor.NextPartitionClient(ctx); p != nil; p = processor.NextPartitionClient(ctx) {
			readers.Go(func() { log.Printf("partition %s: %v", p.PartitionID(), read(ctx, p)) })
		}
	})
	if err := processor.Run(ctx); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
	readers.Wait()
}

func read(ctx context.Context, p *azeventhubs.ProcessorPartitionClient) error {
	defer p.Close(context.WithoutCancel(ctx))
	for {
		events, err := p.ReceiveEvents(ctx, 1, nil)
		if err != nil {
			return err
		}
		for _, event := range events {
			if err := handle(ctx, p, event); err != nil {
				return err
			}
		}
	}
}

func handle(ctx context.Context, p *azeventhubs.ProcessorPartitionClient, event *azeventhubs.ReceivedEventData) error {
	step := func(kind string, status int) {
		report(map[string]any{"kind": kind, "partition": p.PartitionID(), "n": event.SequenceNumber, "status": status})
	}
	step("handled", 0)
	if isHeld() {
		step("holding", 0)
		for isHeld() {
			time.Sleep(20 * time.Millisecond) // The test releases the handler by deleting a file, which sends no signal.
		}
	}
	if err := p.UpdateCheckpoint(ctx, event, nil); err != nil {
		status := 0
		if response, ok := errors.AsType[*azcore.ResponseError](err); ok {
			status = response.StatusCode
		}
		step("rejected", status)
		return err
	}
	step("checkpointed", 0)
	return nil
}

func isHeld() bool {
	_, err := os.Stat(os.Getenv("HOLD"))
	return err == nil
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
