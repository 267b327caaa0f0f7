//nolint:testableexamples // It needs an event hub.
package sdkadapter_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
)

// A Processor serves /healthz, /readyz and /metrics like any member, at the address that the Helm chart sets.
func ExampleProcessor_probes() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	client, err := azeventhubs.NewConsumerClientFromConnectionString(
		os.Getenv("EVENTHUB_CONNECTION_STRING"), "orders", azeventhubs.DefaultConsumerGroup, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = client.Close(context.Background()) }()

	starts := azeventhubs.StartPositions{Default: azeventhubs.StartPosition{Earliest: new(true)}}
	options := &sdkadapter.Options{Processor: &azeventhubs.ProcessorOptions{StartPositions: starts}}
	if err := runWithProbes(ctx, client, options); err != nil {
		fmt.Println(err)
	}
}

// runWithProbes serves the probes first, so that a pod is not restarted while it waits for etcd or the event hub.
func runWithProbes(ctx context.Context, client *azeventhubs.ConsumerClient, options *sdkadapter.Options) error {
	probes, err := health.Listen(cmp.Or(os.Getenv("TENURE_METRICS_ADDR"), "localhost:0"), nil)
	if err != nil {
		return err
	}
	defer probes.Close()

	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	processor, err := sdkadapter.NewProcessor(ctx, etcd, client, options)
	if err != nil {
		return err
	}
	defer func() { _ = processor.Close(ctx) }()

	if err := probes.Add("orders", processor); err != nil {
		return err
	}

	go func() {
		for {
			partition := processor.NextPartitionClient(ctx)
			if partition == nil {
				return
			}
			go handle(ctx, partition) // as in the example of NewProcessor
		}
	}()

	return processor.Run(ctx)
}
