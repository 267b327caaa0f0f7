package eventhubs_test

import (
	"context"
	"fmt"
	"log"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A program reads its share of a hub until it is stopped. examples/printing in the repository is such a command.
//
//nolint:testableexamples // It needs Node for the simulated hub, so Example_output runs it with the tag "integration".
func Example() {
	connectionString, stop := startHub()
	defer stop()
	ctx, cancel := context.WithCancel(context.Background()) // in a program: signal.NotifyContext
	defer cancel()

	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()})
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = etcd.Close() }()
	stream, err := eventhubs.FromConnectionString(connectionString, "", azeventhubs.DefaultConsumerGroup, nil)
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = stream.Close() }()

	c, err := consumer.New(etcd, stream, consumer.Each(func(_ context.Context, event eventhubs.Event) error {
		fmt.Printf("partition %s, event %d: %s\n", event.Partition.ID, event.Value.SequenceNumber, event.Value.Body)
		if event.Value.SequenceNumber == 2 {
			cancel() // SIGTERM arrives.
		}
		return nil
	}), nil)
	if err != nil {
		log.Panic(err)
	}
	fmt.Println("stopped:", c.Run(ctx))

	// The next owner of the partition resumes from this checkpoint.
	reader, err := etcdstore.New(context.Background(), etcd, nil)
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = reader.Close(context.Background()) }()
	checkpoints, err := reader.ListCheckpoints(context.Background(), stream.Group())
	if err != nil {
		log.Panic(err)
	}
	fmt.Println("checkpoint:", checkpoints[0].Position.SequenceNumber())
}
