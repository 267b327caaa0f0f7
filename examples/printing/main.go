// Command printing prints the events of an event hub. Start any number of processes:
// they share the hub's partitions.
//
//	export EVENTHUB_CONNECTION_STRING='Endpoint=sb://...;EntityPath=orders'
//	export TENURE_ENDPOINTS=localhost:2379
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Getenv("EVENTHUB_CONNECTION_STRING"))
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, connectionString string) error {
	stream, err := eventhubs.FromConnectionString(connectionString, "", azeventhubs.DefaultConsumerGroup, nil)
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()

	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	c, err := consumer.New(etcd, stream, consumer.Each(show), &consumer.Options{
		Check: stream.Ping,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

func show(_ context.Context, event eventhubs.Event) error {
	_, err := fmt.Printf("%s %d %s\n", event.Partition.ID, event.Value.SequenceNumber, event.Value.Body)
	return err
}
