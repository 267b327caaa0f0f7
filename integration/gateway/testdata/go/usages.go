package main

import (
	"context"
	"errors"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
)

// usages are variations of the consumer, after the SDK's samples and documentation.
var usages = map[string]func(context.Context, *consumer){
	"batches":      func(_ context.Context, c *consumer) { c.batchSize = 5 },
	"short-wait":   func(_ context.Context, c *consumer) { c.maxWait = time.Second },
	"health-check": func(ctx context.Context, c *consumer) { go repeat(ctx, c.checkHealth) },
	"lag-monitor":  func(ctx context.Context, c *consumer) { go repeat(ctx, c.measureLag) },
	"skip-backlog": skipBacklog,
	"fail-once":    failOnce,
}

var names = must(azeventhubs.ParseConnectionString(os.Getenv("EVENTHUB_CONNECTION_STRING")))

func repeat(ctx context.Context, check func(context.Context) error) {
	for range time.Tick(500 * time.Millisecond) {
		if err := check(ctx); err != nil && ctx.Err() == nil {
			log.Fatal(err)
		}
	}
}

func (c *consumer) checkHealth(ctx context.Context) error {
	listed, err := c.store.ListOwnership(ctx, names.FullyQualifiedNamespace, *names.EntityPath, "$Default", nil)
	if err != nil {
		return err
	}

	var ages []float64
	for _, ownership := range listed {
		if ownership.OwnerID != "" {
			ages = append(ages, time.Since(ownership.LastModifiedTime).Seconds())
		}
	}
	report(map[string]any{"kind": "health", "ages": ages})
	return nil
}

func (c *consumer) measureLag(ctx context.Context) error {
	listed, err := c.store.ListCheckpoints(ctx, names.FullyQualifiedNamespace, *names.EntityPath, "$Default", nil)
	if err != nil {
		return err
	}

	for _, checkpoint := range listed {
		partition, err := c.hub.GetPartitionProperties(ctx, checkpoint.PartitionID, nil)
		if err != nil {
			return err
		}

		n := *checkpoint.SequenceNumber
		lag := partition.LastEnqueuedSequenceNumber - n
		report(map[string]any{"kind": "lag", "partition": checkpoint.PartitionID, "n": n, "lag": lag})
	}
	return nil
}

func skipBacklog(ctx context.Context, c *consumer) {
	for _, id := range must(c.hub.GetEventHubProperties(ctx, nil)).PartitionIDs {
		partition := must(c.hub.GetPartitionProperties(ctx, id, nil))
		err := c.store.SetCheckpoint(ctx, azeventhubs.Checkpoint{
			FullyQualifiedNamespace: names.FullyQualifiedNamespace,
			EventHubName:            *names.EntityPath,
			ConsumerGroup:           "$Default",
			PartitionID:             id,
			Offset:                  &partition.LastEnqueuedOffset,
			SequenceNumber:          &partition.LastEnqueuedSequenceNumber,
		}, nil)
		reportCheckpoint(id, partition.LastEnqueuedSequenceNumber, err)
		if err != nil {
			log.Fatal(err)
		}
	}
}

func failOnce(_ context.Context, c *consumer) {
	var failed atomic.Bool
	c.handle = func(ctx context.Context, p *azeventhubs.ProcessorPartitionClient, batch events) error {
		if p.PartitionID() == "0" && batch[0].SequenceNumber == 5 && !failed.Swap(true) {
			reportEvent("handled", "0", 5)
			return errors.New("the database is unavailable")
		}
		return handle(ctx, p, batch)
	}
}
